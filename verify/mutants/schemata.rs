//! Puts many mutants into one build (mutant schemata).
//!
//! If a mutant changes only function bodies, each changed body becomes one arm of a `match` on an
//! environment variable. Such a mutant costs a test run but no separate build.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::source::{Change, Function, Sources, splice};

/// The environment variable that holds the number of the active mutant.
pub(crate) const VARIABLE: &str = "MUTANT";

/// An expression for the number of the active mutant. It names nothing in its crate, because the
/// models compile single files of the library.
const SWITCH: &str = "{
    static NUMBER: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
        std::env::var(\"MUTANT\").ok().and_then(|text| text.parse().ok()).unwrap_or(usize::MAX)
    });
    *NUMBER
}";

/// A line range of a generated file, and the mutants that it belongs to.
type Place = (Range<usize>, Vec<usize>);

/// Variants of the functions of several files.
pub(crate) struct Schemata<'a> {
    sources: &'a Sources,
    /// The files that have, or had, variants.
    files: BTreeSet<PathBuf>,
    /// The body of each mutant, by file and function.
    variants: BTreeMap<(PathBuf, usize), BTreeMap<usize, String>>,
    /// The line ranges of each generated file, narrowest first.
    places: BTreeMap<PathBuf, Vec<Place>>,
    /// The compiler error of each mutant that would not build on its own either.
    pub(crate) unbuildable: BTreeMap<usize, String>,
}

impl<'a> Schemata<'a> {
    pub(crate) fn new(sources: &'a Sources) -> Self {
        Self {
            sources,
            files: BTreeSet::new(),
            variants: BTreeMap::new(),
            places: BTreeMap::new(),
            unbuildable: BTreeMap::new(),
        }
    }

    /// Adds a mutant, unless it changes something outside function bodies.
    pub(crate) fn add(&mut self, mutant: usize, changes: &[Change]) {
        let mut by_function: BTreeMap<_, Vec<&Change>> = BTreeMap::new();
        for change in changes {
            let Change { file, span, .. } = change;
            let contains = |function: &Function| {
                function.body.start <= span.start && span.end <= function.body.end
            };
            let Some(number) = self.sources.0[file].functions.iter().position(contains) else {
                return;
            };
            by_function.entry((file.clone(), number)).or_default().push(change);
        }
        for ((file, number), changes) in by_function {
            let source = &self.sources.0[&file];
            let body = source.functions[number].body.clone();
            let body = splice(&source.text, body, changes.into_iter());
            self.files.insert(file.clone());
            self.variants.entry((file, number)).or_default().insert(mutant, body);
        }
    }

    pub(crate) fn mutants(&self) -> BTreeSet<usize> {
        self.variants.values().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Returns the generated text of every changed file.
    pub(crate) fn texts(&mut self) -> BTreeMap<PathBuf, String> {
        let mut woven = BTreeMap::new();
        for file in &self.files {
            let (text, places) = self.generate(file);
            self.places.insert(file.clone(), places);
            woven.insert(file.clone(), text);
        }
        woven
    }

    fn generate(&self, file: &Path) -> (String, Vec<Place>) {
        let source = &self.sources.0[file];
        let (text, mut out, mut places) = (&source.text, String::new(), Vec::new());
        let line = |out: &str| out.matches('\n').count();
        let mut done = 0;
        for (number, function) in source.functions.iter().enumerate() {
            let Some(variants) = self.variants.get(&(file.to_owned(), number)) else { continue };
            // A `const` function cannot read the variable.
            if let Some(keyword) = &function.constness {
                out += &text[done..keyword.start];
                done = keyword.end;
            }
            out += &text[done..function.start];
            let (first_line, header) = (line(&out), &text[function.start..function.body.start]);
            let (before, open, close, after) = match iterator_of(header) {
                // The variants may return iterators of different types.
                Some(it) => (format!("let it: Box<dyn {it} + '_> ="), "Box::new({", "}),", "}; it"),
                None => (String::new(), "{", "}", "}"),
            };
            // Writing to a string cannot fail.
            let _ = writeln!(out, "{header} {before} match {SWITCH} {{");
            for (mutant, body) in variants {
                let start = line(&out);
                let _ = writeln!(out, "{mutant} => {open}{body}{close}");
                places.push((start..line(&out), vec![*mutant]));
            }
            let _ = write!(out, "_ => {open}{}{close}{after}", &text[function.body.clone()]);
            places.push((first_line..line(&out) + 1, variants.keys().copied().collect()));
            done = function.body.end;
        }
        places.sort_by_key(|(range, _)| range.len());
        (out + &text[done..], places)
    }

    /// Removes the mutants whose lines have compiler errors. Returns whether a retry can help.
    pub(crate) fn forget_blamed(&mut self, output: &str) -> bool {
        let mut blamed = BTreeSet::new();
        for Blame { error, file, line } in blames(output) {
            if error.contains("cannot call non-const") {
                blamed.extend(self.mutants_of_constant(error));
                continue;
            }
            let mut places = self.places.get(Path::new(file)).into_iter().flatten();
            let Some((_, who)) = places.find(|(range, _)| range.contains(&line)) else { continue };
            blamed.extend(who);
            if let ([mutant], false) = (&who[..], error.contains(SHARED_BUILD_ONLY)) {
                self.unbuildable.entry(*mutant).or_insert_with(|| error.to_owned());
            }
        }
        for variants in self.variants.values_mut() {
            variants.retain(|mutant, _| !blamed.contains(mutant));
        }
        self.variants.retain(|_, variants| !variants.is_empty());
        !blamed.is_empty()
    }

    /// Returns the mutants that change the function named in `error`, which must stay `const`.
    fn mutants_of_constant(&self, error: &str) -> Vec<usize> {
        let path = error.split('`').nth(1).unwrap_or_default();
        let name = path.rsplit("::").next().unwrap_or_default();
        let mut found = Vec::new();
        for ((file, number), variants) in &self.variants {
            let function = &self.sources.0[file].functions[*number];
            if function.constness.is_some() && function.name == name {
                found.extend(variants.keys());
            }
        }
        found
    }
}

/// An error that the shared build can cause in a valid mutant, since all variants of a function
/// must have one type.
const SHARED_BUILD_ONLY: &str = "incompatible types";

/// A compiler error and its zero-based line.
struct Blame<'a> {
    error: &'a str,
    file: &'a str,
    line: usize,
}

fn blames(output: &str) -> impl Iterator<Item = Blame<'_>> {
    let mut open = None;
    output.lines().filter_map(move |line| {
        if line.starts_with("error") || line.starts_with("warning") {
            open = line.starts_with("error").then_some(line);
        }
        let place = line.trim_start().strip_prefix("--> ")?;
        let error = open.take()?;
        let mut parts = place.split(':');
        let (file, line) = (parts.next()?, parts.next()?.parse::<usize>().ok()?);
        Some(Blame { error, file, line: line - 1 })
    })
}

/// Returns the `Iterator` bound of a function that returns `impl Iterator`.
fn iterator_of(header: &str) -> Option<&str> {
    let (_, bound) = header.strip_suffix(" {")?.split_once("-> impl ")?;
    Some(bound).filter(|bound| bound.contains("Iterator<") && !bound.contains('+'))
}
