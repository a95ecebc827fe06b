//! The released items of `paxos::storage`.

mod root {
    use paxos::storage::{
        GroupLog, MemoryStorage, SEGMENT_BYTES_MIN, SNAPSHOT_BLOCK_BYTES_MAX,
        SNAPSHOT_BLOCK_BYTES_MIN, SPARES_MAX, SharedLog, Wal, WalOptions,
    };

    shapes! {
        WalOptions => WalOptions { segment_bytes: _, spares: _, recycled_bytes_max: _, prewrite: _,
            snapshot_block_bytes: _, compress_snapshots: _, rewrite_below_percent: _ },
    }

    members! {
        MemoryStorage: formatted, crash, lose_next;
        SharedLog: group;
    }

    implements! {
        [Clone + std::fmt::Debug]: MemoryStorage, SharedLog;
        [std::fmt::Debug]: GroupLog;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: WalOptions;
    }
}

mod fs {
    use paxos::storage::fs::{FileSystem, LogFile, ReadOnlyFs, RealFs, RealLock};

    implements! {
        [Copy + std::fmt::Debug + Default]: RealFs, ReadOnlyFs;
        [std::fmt::Debug]: RealLock;
    }
}

mod inspect {
    use paxos::storage::inspect::{Inspection, SegmentSummary};

    shapes! {
        SegmentSummary => SegmentSummary { sequence: _, bytes: _, used_bytes: _, boot: _,
            first_record: _, last_record: _, values: _, .. },
    }

    implements! {
        [Copy + std::fmt::Debug + Eq]: SegmentSummary;
    }
}

mod report {
    use paxos::storage::report::{
        Damage, Entry, Listing, Loss, Table, Verification, WrongBit, inspection, inspection_json,
        list, list_on, verify, verify_on,
    };

    shapes! {
        Listing => Listing { shown: _, damaged: _, .. },
        Damage => Damage { path: _, offset: _, what: _, bit: _, loss: _, .. },
        Loss => Loss::Memory | Loss::Snapshot | Loss::Nothing,
        Verification => Verification { dir: _, format: _, files: _, bytes: _, records: _, damage: _,
            lost: _, start: _, .. },
        WrongBit => WrongBit { offset: _, is: _, was: _, .. },
    }

    members! {
        Entry: is_damaged, as_json, HEADING;
        Table: new;
        Verification: is_whole, as_json;
    }

    implements! {
        [Clone + std::fmt::Debug]: Entry;
        [Copy + std::fmt::Debug + Default + Eq]: Listing;
        [std::fmt::Debug]: Table, Verification;
        [Clone + std::fmt::Debug + Eq]: Damage;
        [Copy + std::fmt::Debug + Eq]: Loss, WrongBit;
    }
}

mod report_directory {
    use paxos::storage::report::directory::{data, is_data};
}

mod sim {
    use paxos::storage::sim::{SECTOR_LEN, SimFile, SimFs, SimLock, SimOp, SimWal};

    shapes! {
        SimOp => SimOp::Read | SimOp::Write | SimOp::Sync | SimOp::Create | SimOp::Rename
            | SimOp::Remove | SimOp::SyncDir,
    }

    members! {
        SimFs: new, fork, crash, unsynced, kill, cut_power_after, changes, fail, misdirect,
            faults_left, clear_faults, lie, is_lying, slow_down, hang, delay, waited, disturb,
            set_capacity, used, trace, files;
        SimWal: new, disk;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: SimOp;
        [Clone + std::fmt::Debug + Default]: SimFs;
        [std::fmt::Debug]: SimWal, SimFile, SimLock;
    }
}
