//! Lists the metrics that a program serves, and those that the manual describes.

/// Returns the sorted names of the metrics in the body of `/metrics`.
#[must_use]
pub fn served(scrape: &str) -> Vec<String> {
    let types = scrape
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "));
    let mut names: Vec<String> = types
        .map(|line| match line.split_once(' ').expect("a type") {
            (name, "counter") => format!("{name}_total"),
            (name, "info") => format!("{name}_info"),
            (name, _) => name.to_owned(),
        })
        .collect();
    names.sort();
    names
}

/// Returns the sorted names in the first column of all tables in `docs/monitoring.md`.
#[must_use]
pub fn documented() -> Vec<String> {
    let manual =
        std::fs::read_to_string(crate::repository("docs/monitoring.md")).expect("the manual");
    let rows = manual.lines().filter_map(|line| line.strip_prefix("| `"));
    let names = rows.filter_map(|row| row.split(['`', '{']).next());
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort();
    names
}
