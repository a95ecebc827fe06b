//! Many mutants in one build.
//!
//! Owns: [`Weave`]. A patch that changes nothing but what functions do becomes a variant of their
//! bodies, and the environment says which variant runs. So a mutant costs a run of tests, and no
//! build. Functions are found by the layout that rustfmt gives them; the compiler sees the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Names the variant that runs, by its number.
pub(crate) const VARIABLE: &str = "MUTANT";

/// Stands at the end of each package's root.
const SWITCH: &str = "
/// Which variant runs.
pub(crate) fn mutant() -> usize {
    static NUMBER: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
        std::env::var(\"MUTANT\").ok().and_then(|text| text.parse().ok()).unwrap_or(usize::MAX)
    });
    *NUMBER
}
";

/// The lines of a function: its head with the opening brace, and its body up to the closing one.
struct Function {
    head: Range<usize>,
    body: Range<usize>,
}

/// Lines of a woven text, and the mutants that they are of.
type Place = (Range<usize>, Vec<usize>);

/// Variants of the functions of several files.
#[derive(Default)]
pub(crate) struct Weave {
    /// The files that are changed, as they were.
    texts: BTreeMap<PathBuf, String>,
    /// By file and function, the mutants with their bodies.
    variants: BTreeMap<(PathBuf, usize), BTreeMap<usize, String>>,
    /// By file, which lines of the woven text are of which mutants; the narrowest come first.
    places: BTreeMap<PathBuf, Vec<Place>>,
    /// What the compiler says of those that would not build alone either.
    pub(crate) unbuildable: BTreeMap<usize, String>,
    /// The names of functions that run while the program is compiled: these cannot ask which variant
    /// runs. All others of a woven file do without their `const`.
    constant: BTreeSet<String>,
}

impl Weave {
    /// Takes in what a mutant makes of its files, unless it changes more than bodies.
    pub(crate) fn add(&mut self, mutant: usize, files: &[(PathBuf, String, String)]) -> bool {
        let mut changed = Vec::new();
        for (file, unbroken, broken) in files {
            let Some(bodies) = differing_bodies(unbroken, broken) else { return false };
            changed.extend(bodies.into_iter().map(|(place, body)| ((file.clone(), place), body)));
        }
        for (place, body) in changed {
            self.variants.entry(place).or_default().insert(mutant, body);
        }
        for (file, unbroken, _) in files {
            self.texts.entry(file.clone()).or_insert_with(|| unbroken.clone());
        }
        true
    }

    pub(crate) fn mutants(&self) -> BTreeSet<usize> {
        self.variants.values().flat_map(BTreeMap::keys).copied().collect()
    }

    /// The woven texts of all files that differ; `read` gives the roots of packages.
    pub(crate) fn texts(
        &mut self,
        read: impl Fn(&Path) -> Result<String, String>,
    ) -> Result<BTreeMap<PathBuf, String>, String> {
        self.places.clear();
        let mut woven = BTreeMap::new();
        for (file, text) in &self.texts {
            let (text, places) = self.weave(file, text);
            self.places.insert(file.clone(), places);
            woven.insert(file.clone(), text);
        }
        let roots: BTreeSet<PathBuf> = self.texts.keys().map(|file| root_of(file)).collect();
        for root in roots {
            let text = woven.remove(&root).map_or_else(|| read(&root), Ok)?;
            woven.insert(root, text + SWITCH);
        }
        Ok(woven)
    }

    fn weave(&self, file: &Path, text: &str) -> (String, Vec<Place>) {
        let lines: Vec<&str> = text.lines().collect();
        let (mut out, mut places) = (Vec::new(), Vec::new());
        let mut done = 0;
        for (number, function) in functions(&lines).into_iter().enumerate() {
            let Some(variants) = self.variants.get(&(file.to_owned(), number)) else { continue };
            let begin = out.len();
            out.extend(lines[done..function.body.start].iter().copied().map(str::to_owned));
            let head = begin + function.head.start - done;
            let (before, open, close, after) = match iterator_of(&lines[function.head.clone()]) {
                // Variants of other types behind one.
                Some(it) => (format!("let it: Box<dyn {it} + '_> ="), "Box::new({", "}),", "}; it"),
                None => (String::new(), "{", "}", "}"),
            };
            out.push(format!("{before} match crate::mutant() {{"));
            for (mutant, body) in variants {
                let begin = out.len();
                out.push(format!("{mutant} => {open}"));
                out.extend(body.lines().map(str::to_owned));
                out.push(close.to_owned());
                places.push((begin..out.len(), vec![*mutant]));
            }
            out.push(format!("_ => {open}"));
            out.extend(lines[function.body.clone()].iter().copied().map(str::to_owned));
            out.extend([close, after].map(str::to_owned));
            places.push((head..out.len() + 1, variants.keys().copied().collect()));
            done = function.body.end;
        }
        out.extend(lines[done..].iter().copied().map(str::to_owned));
        for line in out.iter_mut().filter(|line| begins_function(line)) {
            if !self.constant.iter().any(|name| is_called(line, name)) {
                *line = line.replacen("const fn ", "fn ", 1);
            }
        }
        places.sort_by_key(|(range, _)| range.len());
        (out.join("\n") + "\n", places)
    }

    /// Takes out the mutants in whose lines the compiler found errors; or says that there are none.
    pub(crate) fn forget_blamed(&mut self, said: &str) -> bool {
        let (mut blamed, constant) = (BTreeSet::new(), self.constant.len());
        for Blame { error, file, line } in blames(said) {
            if error.contains("cannot call non-const") {
                blamed.extend(self.keep_constant(error));
                continue;
            }
            let mut places = self.places.get(Path::new(file)).into_iter().flatten();
            let Some((_, who)) = places.find(|(range, _)| range.contains(&line)) else { continue };
            blamed.extend(who);
            if let ([mutant], false) = (&who[..], ONLY_TOGETHER.iter().any(|w| error.contains(w))) {
                self.unbuildable.entry(*mutant).or_insert_with(|| error.to_owned());
            }
        }
        for variants in self.variants.values_mut() {
            variants.retain(|mutant, _| !blamed.contains(mutant));
        }
        self.variants.retain(|_, variants| !variants.is_empty());
        !blamed.is_empty() || self.constant.len() > constant
    }

    /// Leaves a function `const` whose name is in an error; gives the mutants that change it.
    fn keep_constant(&mut self, error: &str) -> Vec<usize> {
        let path = error.split('`').nth(1).unwrap_or_default();
        let name = path.rsplit("::").next().unwrap_or_default();
        let mut found = Vec::new();
        for ((file, number), variants) in &self.variants {
            let lines: Vec<&str> = self.texts[file].lines().collect();
            let head = functions(&lines).get(*number).map(|function| function.head.start);
            let head = head.map(|head| lines[head]).filter(|head| head.contains("const fn "));
            if head.is_some_and(|head| is_called(head, name)) {
                found.extend(variants.keys());
            }
        }
        self.constant.insert(name.to_owned());
        found
    }
}

/// What a mutant may be blamed for that builds alone: its imports are left out, and all variants of a
/// function have one type.
const ONLY_TOGETHER: [&str; 4] = ["cannot find", "no method", "no function", "incompatible types"];

/// An error of the compiler, and the line where it is, from zero on.
struct Blame<'a> {
    error: &'a str,
    file: &'a str,
    line: usize,
}

fn blames(said: &str) -> impl Iterator<Item = Blame<'_>> {
    let mut open = None;
    said.lines().filter_map(move |line| {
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

/// The root of the package that a file is of.
fn root_of(file: &Path) -> PathBuf {
    let sources = file.ancestors().find(|dir| dir.ends_with("src"));
    sources.unwrap_or(Path::new("src")).join("lib.rs")
}

/// The functions whose bodies differ, by number, with the new ones; `None` if anything else does.
fn differing_bodies(unbroken: &str, broken: &str) -> Option<Vec<(usize, String)>> {
    let (old, new): (Vec<&str>, Vec<&str>) = (unbroken.lines().collect(), broken.lines().collect());
    let (old_functions, new_functions) = (functions(&old), functions(&new));
    if frame(&old, &old_functions) != frame(&new, &new_functions) {
        return None;
    }
    let mut differing = Vec::new();
    for (number, (was, is)) in old_functions.iter().zip(&new_functions).enumerate() {
        if old[was.body.clone()] != new[is.body.clone()] {
            differing.push((number, new[is.body.clone()].join("\n")));
        }
    }
    Some(differing)
}

/// Everything but bodies and imports. An import that a mutant does without does no harm; one that
/// it adds is missed by the compiler.
fn frame<'a>(lines: &[&'a str], functions: &[Function]) -> Vec<&'a str> {
    let mut frame = Vec::new();
    let (mut place, mut imports) = (0, false);
    for function in functions.iter().map(Some).chain([None]) {
        let end = function.map_or(lines.len(), |function| function.body.start);
        for line in &lines[place..end] {
            imports |= line.trim_start().starts_with("use ");
            if !imports && !line.is_empty() {
                frame.push(*line);
            }
            imports &= !line.ends_with(';');
        }
        place = function.map_or(end, |function| function.body.end);
    }
    frame
}

/// The outermost functions that have a body, in a text that rustfmt laid out.
fn functions(lines: &[&str]) -> Vec<Function> {
    let mut found = Vec::new();
    let mut place = 0;
    while place < lines.len() {
        let function = begins_function(lines[place]).then(|| function_at(lines, place)).flatten();
        place = function.as_ref().map_or(place + 1, |function| function.body.end);
        found.extend(function);
    }
    found
}

fn begins_function(line: &str) -> bool {
    let mut words = line.split_whitespace();
    let modifier =
        |word: &&str| word.starts_with("pub") || ["const", "async", "unsafe", "in"].contains(word);
    words.find(|word| !modifier(word)) == Some("fn")
}

/// Whether the head of a function gives it this name.
fn is_called(head: &str, name: &str) -> bool {
    let rest = head.split_once("fn ").and_then(|(_, rest)| rest.strip_prefix(name));
    rest.is_some_and(|rest| rest.starts_with(['(', '<']))
}

/// The kind of iterator that a function with this head returns, if it does not name its type.
fn iterator_of<'a>(head: &[&'a str]) -> Option<&'a str> {
    let (_, bound) = head.last()?.strip_suffix(" {")?.split_once("-> impl ")?;
    Some(bound).filter(|bound| bound.contains("Iterator<") && !bound.contains('+'))
}

fn function_at(lines: &[&str], start: usize) -> Option<Function> {
    let ends = |line: &&str| line.ends_with(['{', ';']) || line.ends_with("{}");
    let open = start + lines[start..].iter().position(ends)?;
    if !lines[open].ends_with('{') {
        return None;
    }
    let indent = lines[start].len() - lines[start].trim_start().len();
    let close = format!("{}}}", &lines[start][..indent]);
    let length = lines[open..].iter().position(|line| *line == close)?;
    Some(Function { head: start..open + 1, body: open + 1..open + length })
}
