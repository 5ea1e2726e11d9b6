//! Who may give a node orders, and what silent connections cost it.
