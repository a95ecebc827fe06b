//! The shared build that holds all woven mutants.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalogue::{Kind, Mutant};
use crate::layer::{Layer, Seen};
use crate::scratch::{Scratch, hash};
use crate::source::Sources;
use crate::weave::Weave;
use crate::workshop::{Built, Run, Workshop};

pub(crate) struct Together {
    /// The mutants that are in it, by their places among those that were chosen.
    pub(crate) numbers: BTreeSet<usize>,
    /// What the compiler says of those that no build can hold.
    pub(crate) unbuildable: BTreeMap<usize, String>,
    built: BTreeMap<Layer, Built>,
    /// Of the texts that were built.
    pub(crate) hash: u64,
}

impl Together {
    /// Builds what all layers run, with all mutants that are no more than other bodies of functions.
    pub(crate) fn build(
        workshop: &Workshop,
        scratch: &mut Scratch,
        sources: &Sources,
        chosen: &[&Mutant],
        layers: &BTreeSet<Layer>,
    ) -> Result<Self, String> {
        let mut weave = Weave::new(sources);
        for (number, mutant) in chosen.iter().enumerate() {
            // A stale mutant is reported in its row.
            if mutant.kind != Kind::Compile
                && let Ok(changes) = &mutant.changes
            {
                weave.add(number, changes);
            }
        }
        'woven: loop {
            let texts = weave.texts();
            for (file, text) in &texts {
                scratch.replace(file, text)?;
            }
            let mut built = BTreeMap::new();
            for layer in layers {
                match workshop.build(*layer) {
                    Ok(programs) => {
                        built.insert(*layer, programs);
                    }
                    Err(said) if weave.forget_blamed(&said) => {
                        scratch.restore()?;
                        continue 'woven;
                    }
                    Err(said) => return Err(format!("{layer} does not build: {said}")),
                }
            }
            let (numbers, unbuildable) = (weave.mutants(), weave.unbuildable);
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

    pub(crate) fn run(&self, workshop: &Workshop, layer: Layer, run: &Run<'_>) -> Seen {
        workshop.run(layer, &self.built[&layer], run)
    }
}
