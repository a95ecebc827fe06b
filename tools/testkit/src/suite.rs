//! The size of a sweep.

/// Returns `all` if the variable `ALL_CASES` is set, and else `few`.
pub fn few_or_all<T>(few: T, all: T) -> T {
    if std::env::var_os("ALL_CASES").is_some() { all } else { few }
}
