//! Runs the manual's procedures for tables, forwards and back, on three nodes with two groups.
//!
//! Clients use all nodes meanwhile. Their replies and reads must match a model, a read may fail only
//! on a node that restarts, and no replica may differ from the others.

mod clients;
mod operator;
mod releases;
mod service;
mod site;

use paxos::sim::simulate;

use self::Step::{
    AwaitMigrations, AwaitNoNotes, AwaitProblem, AwaitUse, BackUp, IsRefused, Raise, RemoveSetting,
    Restore, RollOut, RollOutDropping, RollOutPartly, Send, Trim, TryMigrations,
};
use self::clients::Extra::{self, CommandWithLevel, DivisionByZero, NewCommand, Note, NoteRemoval};
use self::releases::Release;

/// A number in a step is a position in [`Procedure::releases`].
#[derive(Clone, Copy, Debug)]
enum Step {
    RollOut(usize),
    /// Stops the rollout after one node or two.
    RollOutPartly(usize),
    /// Rolls out with these names in the setting `drop_fields`.
    RollOutDropping(usize, &'static [&'static str]),
    /// Restarts the nodes in turn, without that setting.
    RemoveSetting,
    /// The release does not start on the first node, with an error that has this text.
    IsRefused(usize, &'static str),
    /// Clients now send these commands, beside the old ones.
    Send(&'static [Extra]),
    /// Waits until each kind of command that clients send has stored several items.
    AwaitUse,
    AwaitNoNotes,
    TryMigrations {
        fails: bool,
    },
    /// Raises every group to level 1.
    Raise,
    AwaitProblem(&'static str),
    AwaitMigrations,
    /// Takes a snapshot and trims the log, on every node and in every group.
    Trim,
    BackUp,
    Restore(usize),
    /// Ends every procedure.
    ReplaceNode,
}

struct Procedure {
    /// The cluster is founded with the first, which alone lacks the new commands.
    releases: &'static [Release],
    steps: &'static [Step],
    /// Whether two items may not have these names at this level.
    names_collide: fn(u32, &str, &str) -> bool,
}

/// Declares a test for each procedure.
macro_rules! procedures {
    ($($name:ident: [$($release:ident),+], $steps:expr $(, $collide:expr)?;)+) => {$(
        #[test]
        #[ignore = "long: repeats a rollout"]
        fn $name() {
            const RULES: &[fn(u32, &str, &str) -> bool] = &[$($collide,)? |_, _, _| false];
            const PROCEDURE: Procedure = Procedure {
                releases: &[$(releases::$release),+],
                steps: &$steps,
                names_collide: RULES[0],
            };
            simulate(operator::run(&PROCEDURE));
        }
    )+};
}

const TRY: Step = TryMigrations { fails: false };
const STOP_NEW_COMMANDS: Step = Send(&[]);

/// Rolls back before the raise, and from the release that retires the migration.
const RUN_AND_RETIRE: [Step; 10] = [
    RollOutPartly(1),
    RollOut(0),
    RollOut(1),
    TRY,
    Raise,
    AwaitMigrations,
    Trim,
    RollOutPartly(2),
    RollOut(1),
    RollOut(2),
];
/// Ends something at a level in one release, and deletes it in the next.
const END_AND_DELETE: [Step; 8] =
    [RollOutPartly(1), RollOut(0), RollOut(1), Raise, Trim, RollOut(2), RollOut(1), RollOut(2)];

#[test]
fn field_that_holds_data_is_rolled_back() {
    const PROCEDURE: Procedure = Procedure {
        releases: &[releases::PLAIN, releases::NOTE_FIELD],
        steps: &[
            Send(&[Note]),
            RollOut(1),
            AwaitUse,
            STOP_NEW_COMMANDS,
            Trim,
            RollOutDropping(0, &["note"]),
        ],
        names_collide: |_, _, _| false,
    };
    simulate(operator::run(&PROCEDURE));
}

procedures! {
    command_is_added_and_rolled_back: [PLAIN, PLAIN], [
        Send(&[NewCommand]), RollOut(1), AwaitUse, STOP_NEW_COMMANDS, Trim, RollOut(0),
    ];
    command_with_a_level_is_added_and_a_restore_undoes_the_raise: [PLAIN, WITH_BONUS], [
        Send(&[CommandWithLevel]), RollOut(1), RollOut(0), RollOut(1), BackUp, Raise, AwaitUse,
        IsRefused(0, "level"), Restore(0), RollOut(1), Raise, AwaitUse,
    ];
    panic_is_corrected_and_the_correction_is_rolled_back: [PLAIN, CORRECTED], [
        Send(&[DivisionByZero]), RollOutPartly(1), RollOut(0), RollOut(1), AwaitUse,
    ];
    panic_is_corrected_behind_a_level: [PLAIN, CORRECTED_AT_LEVEL], [
        Send(&[DivisionByZero]), RollOutPartly(1), RollOut(0), RollOut(1), Raise, AwaitUse,
    ];

    field_is_added_and_rolled_back_while_it_is_empty: [PLAIN, NOTE_FIELD], [
        RollOut(1), RollOut(0), Send(&[Note]), RollOut(1), AwaitUse,
    ];
    field_is_added_again_after_its_data_was_dropped: [PLAIN, NOTE_FIELD], [
        Send(&[Note]), RollOut(1), AwaitUse, STOP_NEW_COMMANDS, Trim, IsRefused(0, "note"),
        RollOutDropping(0, &["note"]), RemoveSetting, Send(&[Note]), RollOut(1), AwaitUse,
    ];
    field_is_renamed_and_rolled_back: [PLAIN, RENAMED_FIELD], [RollOut(1), RollOut(0)];
    field_is_removed: [FEES_FIELD, FEES_FIELD_UNUSED, FEES_FIELD_REMOVED], END_AND_DELETE;
    variant_is_added_and_rolled_back: [ONE_VARIANT, NOTE_VARIANT], [
        Send(&[Note]), RollOut(1), AwaitUse, Send(&[NoteRemoval]), AwaitNoNotes, Trim, RollOut(0),
    ];

    table_is_added_and_rolled_back_while_it_is_empty: [PLAIN, NOTE_TABLE], [
        RollOut(1), RollOut(0), Send(&[Note]), RollOut(1), AwaitUse,
    ];
    table_that_holds_rows_is_rolled_back_and_added_again: [PLAIN, NOTE_TABLE], [
        Send(&[Note]), RollOut(1), AwaitUse, STOP_NEW_COMMANDS, Trim, IsRefused(0, "notes"),
        RollOutDropping(0, &["notes"]), RemoveSetting, Send(&[Note]), RollOut(1), AwaitUse,
    ];
    table_is_removed: [LABEL_TABLE, LABEL_TABLE_EMPTIED, LABEL_TABLE_REMOVED], RUN_AND_RETIRE;

    index_is_added_changed_and_dropped: [PLAIN, INDEX, INDEX_EDITED], [
        RollOut(1), RollOut(2), RollOut(1), RollOut(0), RollOut(2),
    ];
    unique_index_is_added: [PLAIN, UNIQUE_BEGINS], [
        RollOut(1), RollOut(0), RollOut(1), Raise, AwaitUse,
    ], |level, one, other| level >= 1 && one == other;
    unique_index_is_dropped: [UNIQUE, UNIQUE_ENDS, UNIQUE_DROPPED], END_AND_DELETE,
        |level, one, other| level == 0 && one == other;
    unique_index_becomes_ordinary: [UNIQUE, UNIQUE_ENDS, UNIQUE_MADE_ORDINARY], END_AND_DELETE,
        |level, one, other| level == 0 && one == other;
    unique_index_is_replaced: [UNIQUE, UNIQUE_REPLACING, UNIQUE_REPLACED], END_AND_DELETE,
        |level, one, other| if level == 0 { one == other } else { one.eq_ignore_ascii_case(other) };
    edited_unique_index_is_refused_and_rolled_back: [UNIQUE, UNIQUE_EDITED], [
        IsRefused(1, "by_name"), AwaitUse,
    ], |_, one, other| one == other;

    rows_are_moved_and_the_migration_is_retired: [PLAIN, MOVING, MOVE_RETIRED], RUN_AND_RETIRE;
    field_is_filled_and_the_migration_is_retired: [PLAIN, FILLING, FILL_RETIRED], RUN_AND_RETIRE;
    rows_are_summed_and_the_migration_is_retired: [PLAIN, SUMMING, SUM_RETIRED], RUN_AND_RETIRE;
    blocked_move_is_corrected: [PLAIN, MOVING_FAULTY, MOVING], [
        RollOut(1), TryMigrations { fails: true }, Raise, AwaitProblem("migration_blocked"),
        RollOutPartly(2), RollOut(1), RollOut(2), AwaitMigrations, Trim,
    ];
    backup_from_before_a_retired_migration_is_restored: [PLAIN, MOVING, MOVE_RETIRED], [
        BackUp, RollOut(1), Raise, AwaitMigrations, Trim, RollOut(2),
        Restore(1), Raise, AwaitMigrations, Trim, RollOut(2),
    ];
}
