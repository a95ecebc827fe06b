use std::collections::BTreeSet;

use super::{Mark, Marks};

#[test]
fn hit_mark_is_not_missing_and_counts_add_up() {
    let mut marks = Marks::default();
    assert_eq!(marks.missing().count(), Mark::ALL.len());
    marks.hit(Mark::TwoLeaders);
    marks.hit_times(Mark::StaleLife, 3);

    let other = marks.clone();
    marks.add(&other);
    assert_eq!((marks.count(Mark::TwoLeaders), marks.count(Mark::StaleLife)), (2, 6));
    assert_eq!(marks.missing().count(), Mark::ALL.len() - 2);
    assert!(marks.missing().all(|mark| mark != Mark::TwoLeaders));
    assert!(marks.to_string().contains("two leaders at once"));
}

#[test]
fn marks_have_unique_descriptions_and_ordered_indices() {
    let words: BTreeSet<&str> = Mark::ALL.iter().map(|mark| mark.words()).collect();
    assert_eq!(words.len(), Mark::ALL.len());
    assert!(Mark::ALL.iter().enumerate().all(|(index, mark)| *mark as usize == index));
}
