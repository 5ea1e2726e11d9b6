//! The results of a run that are saved in files of their own, and are not loaded again.

use crate::trace::Recording;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attachments {
    /// The lock graph of the run's deadlock, as SVG.
    pub deadlock_svg: Option<String>,
    /// The nodes' glock events. `None` if no trace is wanted.
    pub recordings: Option<Vec<Recording>>,
}
