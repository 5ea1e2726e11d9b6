//! The index of the reference pages.

use std::fmt::Write as _;

use super::programs::PROGRAMS;
use super::{COMMAND, Page};

pub(super) fn page() -> Page {
    let mut text = String::from(
        "# Reference\n\n\
         Every command, option and gRPC message.\n\n\
         | page | content |\n\
         |---|---|\n",
    );
    for program in PROGRAMS {
        let _ = writeln!(text, "| [{0}]({0}.md) | {1} |", program.name, program.what);
    }
    text.push_str(
        "| [gRPC](grpc.md) | services, calls, messages and enums of lock servers, nodes and fence agents; how to \
         ask without a `.proto` file |\n\n\
         The [README](../../README.md#documentation) lists the other pages.\n\n\
         ## Regenerating these pages\n\n\
         They come from `--help` and from the comments in [proto/proto](../../proto/proto): change those, and \
         then run\n\n",
    );
    let _ = write!(
        text,
        "```console\n$ {COMMAND}\n```\n\n\
         A test fails if a page is stale.\n",
    );
    Page {
        name: "README.md".into(),
        text,
    }
}
