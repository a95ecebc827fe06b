//! The size of a sweep in the short suite, which `./gate test` builds with `--cfg short_suite`.

/// Returns `few` in the short suite, and `all` in every other build.
pub const fn few_or_all<T: Copy>(few: T, all: T) -> T {
    if cfg!(short_suite) { few } else { all }
}
