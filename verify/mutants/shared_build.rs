//! The shared build, which contains every mutant that changes only function bodies.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalogue::{Kind, Mutant};
use crate::layer::{Layer, Verdict};
use crate::runner::{Built, Run, Runner};
use crate::schemata::Schemata;
use crate::scratch::{Scratch, hash};
use crate::source::Sources;

pub(crate) struct SharedBuild {
    /// The indexes of the included mutants in the chosen list.
    pub(crate) numbers: BTreeSet<usize>,
    /// The compiler error of each mutant that does not build at all.
    pub(crate) unbuildable: BTreeMap<usize, String>,
    built: BTreeMap<Layer, Built>,
    /// A hash of the sources that were built.
    pub(crate) hash: u64,
}

impl SharedBuild {
    /// Builds the programs of all `layers`, dropping mutants until they compile.
    pub(crate) fn build(
        runner: &Runner,
        scratch: &mut Scratch,
        sources: &Sources,
        chosen: &[&Mutant],
        layers: &BTreeSet<Layer>,
    ) -> Result<Self, String> {
        let mut schemata = Schemata::new(sources);
        for (number, mutant) in chosen.iter().enumerate() {
            // A stale mutant is reported in its row.
            if mutant.kind != Kind::Compile
                && let Ok(changes) = &mutant.changes
            {
                schemata.add(number, changes);
            }
        }
        'woven: loop {
            let texts = schemata.texts();
            for (file, text) in &texts {
                scratch.replace(file, text)?;
            }
            let mut built = BTreeMap::new();
            for layer in layers {
                match runner.build(*layer) {
                    Ok(programs) => {
                        built.insert(*layer, programs);
                    }
                    Err(output) if schemata.forget_blamed(&output) => {
                        scratch.restore()?;
                        continue 'woven;
                    }
                    Err(output) => return Err(format!("{layer} does not build: {output}")),
                }
            }
            let (numbers, unbuildable) = (schemata.mutants(), schemata.unbuildable);
            println!("{} of {} mutants are in one build", numbers.len(), chosen.len());
            let hash = texts
                .values()
                .fold(0, |sum: u64, text| hash(&[&sum.to_le_bytes(), text.as_bytes()]));
            return Ok(Self { numbers, unbuildable, built, hash });
        }
    }

    pub(crate) fn layers(&self) -> impl Iterator<Item = Layer> {
        self.built.keys().copied()
    }

    pub(crate) fn run(&self, runner: &Runner, layer: Layer, run: &Run<'_>) -> Verdict {
        runner.run(layer, &self.built[&layer], run)
    }
}
