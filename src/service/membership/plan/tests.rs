#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::membership::Change;
use paxos_core::sim::Rng;

use super::*;
use crate::service::membership::admit::next_change;

const PEERS: [&str; 3] = ["a:1", "b:1", "c:1"];

fn empty_listing(key: u8, peers: &[&str]) -> Description {
    let founders = peers.iter().map(|peer| (*peer).to_owned()).collect();
    let node_state = NodeState::Empty { founders, has_waited: true, contact: None };
    Description {
        process: key.into(),
        key: [key; 32],
        codec: "cbor".into(),
        is_host: false,
        node_state,
        profile: None,
    }
}

fn empty(key: u8) -> Description {
    empty_listing(key, &PEERS)
}

fn member_of(format: &Format, key: u8, leader: Option<u16>) -> Description {
    let Format { cluster, replica, membership, .. } = format.clone();
    let view = View { cluster, replica, membership, leader: leader.map(ReplicaId::new) };
    Description { node_state: NodeState::Member(view), ..empty(key) }
}

fn round(probes: [Option<Description>; 3]) -> Round {
    let probe = |found: Option<Description>| found.ok_or_else(|| "no answer".to_owned());
    PEERS.map(str::to_owned).into_iter().zip(probes.map(probe)).collect()
}

fn planner(key: u8) -> Planner {
    Planner::new(&empty(key), "[::]:1", None, Spelling::default())
}

/// Returns the format that founder `key` of keys 1, 2 and 3 decides on.
fn founded(key: u8) -> Format {
    let mut planner = planner(key);
    let all = round([1, 2, 3].map(|key| Some(empty(key))));
    assert_eq!(planner.step(&all), Step::Probe, "one round is not enough");
    let Step::Format(format) = planner.step(&all) else { panic!("two equal rounds found") };
    format
}

/// Returns the step after as many rounds as the planner asks for.
fn settled(planner: &mut Planner, round: &Round) -> Step {
    (0..3).map(|_| planner.step(round)).find(|step| *step != Step::Probe).unwrap()
}

#[track_caller]
fn assert_waits(step: &Step, expected: &str) {
    assert!(matches!(step, Step::Wait(reason) if reason.text.contains(expected)), "{step:?}");
}

#[test]
fn founders_store_a_spelling_only_if_they_all_have_it() {
    let found = |spellings: [[&str; 3]; 3], own: usize| {
        let lists = spellings.map(|peers| peers.map(String::from).to_vec());
        let nodes = [0, 1, 2].map(|index| {
            let profile = Profile { peers: lists[index].clone(), ..Profile::default() };
            Description { profile: Some(profile), ..empty(index as u8 + 1) }
        });
        let mut planner = Planner::new(&nodes[own], "[::]:1", None, Spelling::default());
        planner.set_peers(lists[own].clone(), 0);

        let round = lists[own].iter().cloned().zip(nodes.map(Ok)).collect();
        let Step::Format(format) = settled(&mut planner, &round) else { panic!("it founds") };
        (format.cluster, format.membership)
    };

    let written = ["a:1", "B:1", "c:1"];
    let (cluster, membership) = found([written; 3], 0);
    assert_eq!(cluster, founded(1).cluster);
    assert_eq!(membership.voters()[1].addresses, ["B:1"]);

    // A founder of release 0.1.7 has only the lower case.
    for own in 0..3 {
        assert_eq!(found([written, written, PEERS], own), (cluster, founded(1).membership));
    }
}

/// **J2** The cluster id, the replica ids and the first membership are a function of the founders'
/// addresses and keys.
#[test]
fn j2_founders_derive_one_cluster_and_distinct_ids() {
    let formats = [1, 2, 3].map(founded);
    assert_eq!(formats.each_ref().map(|format| format.replica.number()), [1, 2, 3]);
    for format in &formats {
        assert_eq!(
            (format.cluster, &format.membership),
            (formats[0].cluster, &formats[0].membership)
        );
    }

    let other_keys = round([1, 2, 9].map(|key| Some(empty(key))));
    let Step::Format(other) = settled(&mut planner(1), &other_keys) else { panic!("it founds") };
    assert_ne!(other.cluster, formats[0].cluster);
}

#[test]
fn names_the_founder_that_is_missing_or_differs() {
    let node_state = |has_waited, contact: Option<&str>| {
        let founders = PEERS.map(Into::into).into();
        let contact = contact.map(Into::into);
        Some(Description {
            node_state: NodeState::Empty { founders, has_waited, contact },
            ..empty(3)
        })
    };

    for (third, expected) in [
        (None, "c:1: no answer"),
        (Some(empty_listing(3, &["a:1", "c:1"])), "c:1: its list of peers differs: a:1,c:1"),
        (Some(Description { codec: "postcard".into(), ..empty(3) }), "c:1: its codec differs"),
        (Some(Description { process: 9, ..empty(2) }), "c:1: it is the same node as b:1"),
        (
            node_state(true, Some("d:1")),
            "c:1: a member of an existing cluster contacted it from d:1",
        ),
    ] {
        let round = round([Some(empty(1)), Some(empty(2)), third]);
        assert_waits(&settled(&mut planner(1), &round), expected);
    }

    let early = round([Some(empty(1)), Some(empty(2)), node_state(false, None)]);
    assert_eq!(settled(&mut planner(1), &early), Step::Delay);
    let all = round([1, 2, 3].map(|key| Some(empty(key))));
    assert_waits(&settled(&mut planner(4), &all), "not among the listed peers");
}

/// **J3** An empty node whose key is in a member's membership creates its replica with that
/// membership, under the id that the key has there.
#[test]
fn j3_founder_adopts_the_cluster_that_pins_its_key() {
    let round = round([Some(member_of(&founded(1), 1, None)), Some(empty(2)), None]);
    assert_eq!(planner(2).step(&round), Step::Format(founded(2)));
}

#[test]
fn wiped_node_joins_through_the_leader_with_its_old_address() {
    let first = member_of(&founded(1), 1, Some(2));
    let second = member_of(&founded(2), 2, Some(2));
    let round = round([Some(first), Some(second), Some(empty(7))]);
    let join = |address: &str| Step::Join { leader: "b:1".into(), address: address.into() };
    assert_eq!(settled(&mut planner(7), &round), join("c:1"));
    assert_waits(&settled(&mut planner(8), &round), "set `advertise`");
    assert_eq!(
        settled(&mut Planner::new(&empty(8), "10.0.0.4:1", None, Spelling::default()), &round),
        join("10.0.0.4:1")
    );
}

#[test]
fn does_not_join_as_an_extra_member_while_a_silent_name_may_be_its_own() {
    let round = round([Some(member_of(&founded(1), 1, Some(1))), Some(empty(2)), None]);
    let step =
        settled(&mut Planner::new(&empty(8), "10.0.0.3:1", None, Spelling::default()), &round);
    assert_waits(&step, "unless it is c:1");
}

#[test]
fn two_of_three_wiped_wait_and_explain_the_recovery() {
    let survivor = Some(member_of(&founded(1), 1, None));
    let wiped = round([survivor.clone(), Some(empty(7)), Some(empty(8))]);
    assert_waits(&settled(&mut planner(7), &wiped), "paxosctl recover");
    // The third voter may only be down, so a recovery would lose writes for nothing.
    let down = round([survivor, Some(empty(7)), None]);
    assert_waits(&settled(&mut planner(7), &down), "no leader that could add this node; c:1: no");
}

#[test]
fn does_not_replace_a_member_whose_name_leads_here_beside_its_own() {
    let mut round = round([Some(member_of(&founded(1), 1, Some(1))), Some(empty(8)), None]);
    round.insert("d:1".into(), Ok(empty(8)));
    let step =
        settled(&mut Planner::new(&empty(8), "[::]:1", Some("d:1"), Spelling::default()), &round);
    assert_waits(&step, "both b:1 and d:1 lead to this node");
}

#[test]
fn copy_of_a_members_directory_does_not_take_its_id() {
    let original = Description { process: 9, ..member_of(&founded(1), 1, Some(1)) };
    let round = round([Some(original), Some(empty(1)), None]);
    assert_waits(&settled(&mut planner(1), &round), "a copy of the one at a:1");
}

#[test]
fn member_is_told_to_rejoin_only_if_it_was_removed() {
    let own = member_of(&founded(1), 1, None);
    let warning = |theirs: &Format| {
        needs_operator(
            own.view().unwrap(),
            &round([None, Some(member_of(theirs, 7, None)), None]),
            Path::new("d"),
        )
    };
    assert_eq!(warning(&founded(2)), None);

    let other = Format { cluster: ClusterId::new(5), ..founded(2) };
    assert_eq!(warning(&other), None, "another cluster is a conflict, which `contact` reports");

    let mut later = founded(2);
    for (address, key) in [("b:1", 7), ("c:1", 8), ("a:1", 9)] {
        assert_eq!(warning(&later), None);
        let change = next_change(&later.membership, address, [key; 32]).unwrap();
        let joining = later.membership.changed(change).unwrap();
        later.membership = joining.promoted(joining.joining()[0]).unwrap();
    }
    assert!(warning(&later).unwrap().cause.contains("was removed while it was down"));
}

#[test]
fn joins_neither_of_two_clusters() {
    let other = Format { cluster: ClusterId::new(5), ..founded(2) };
    let first = member_of(&founded(1), 1, Some(1));
    let second = member_of(&other, 2, Some(2));
    let round = round([Some(first), Some(second), Some(empty(7))]);
    assert_waits(&settled(&mut planner(7), &round), "different clusters");
}

/// **J5** The leader gives a joining node an id above those of all members and former members, and
/// proposes the change only if its membership is still the newest.
#[test]
fn j5_every_join_takes_an_id_above_all_earlier_ones() {
    let mut membership = founded(1).membership;
    let mut join = |address, key| {
        let change = next_change(&membership, address, [key; 32]).unwrap();
        membership = membership.changed(change.clone()).unwrap();
        change
    };

    let new = |id, address: &str, key| Member {
        id: ReplicaId::new(id),
        addresses: vec![address.to_owned()],
        keys: vec![[key; 32]],
    };
    let old = ReplicaId::new(3);
    assert_eq!(join("c:1", 7), Change::Replace { old, new: new(4, "c:1", 7) });
    // Replica 4 is wiped before its promotion.
    assert_eq!(join("c:1", 8), Change::Remove(ReplicaId::new(4)));
    assert_eq!(join("c:1", 8), Change::Replace { old, new: new(5, "c:1", 8) });
    assert_eq!(join("d:1", 9), Change::AddVoter(new(6, "d:1", 9)));
}

/// **J8** An empty node joins only a cluster that has its names, and whose members do not contradict
/// its list of peers.
#[test]
fn j8_node_joins_only_a_cluster_that_fits_its_peers() {
    for (own, peers, joins) in [
        ("c:1", &["c:1"][..], true),
        ("d:1", &["a:1"], true),
        ("d:1", &["a:1", "x:1", "y:1"], true),
        ("d:1", &["a:1", "d:1"], true),
        ("d:1", &["a:1", "b:1", "d:1", "x:1"], true),
        ("d:1", &["a:1", "b:1", "c:1", "d:1", "x:1", "y:1"], true),
        ("d:1", &["d:1"], false),
        ("c:1", &["x:1"], false),
        ("c:1", &["c:1", "x:1"], false),
        ("c:1", &["c:1", "x:1", "y:1"], false),
        ("d:1", &["a:1", "d:1", "x:1"], false),
    ] {
        let member = |key| Some(member_of(&founded(key), key, Some(1)));
        let node = empty_listing(7, peers);
        let mut round = round([member(1), member(2), None]);
        round.insert(own.to_owned(), Ok(node.clone()));

        let step =
            settled(&mut Planner::new(&node, "[::]:1", Some(own), Spelling::default()), &round);
        if joins {
            assert!(matches!(step, Step::Join { .. }), "{own} with {peers:?}: {step:?}");
        } else {
            assert_waits(&step, "contradict this node's peers");
        }
    }
}

/// **J7** Each record of a name that several nodes share is a peer. Founders have the same names,
/// number at least `expected_peers`, and all have settings that allow founding.
/// None has found data of a cluster in or around its directory, or among its backups, unless its
/// operator has overruled that.
#[test]
fn j7_founding_needs_equal_names_enough_peers_and_consent() {
    let mut named = Profile::default();
    named.names.cluster = Some("staging".to_owned());
    let only_joins = Profile { only_joins: true, ..Profile::default() };
    let found = Profile { evidence: Some("old data".into()), ..Profile::default() };
    for (profile, expected) in
        [(named, "`cluster_name` is"), (only_joins, "forbid founding"), (found, "old data")]
    {
        let third = Description { profile: Some(profile), ..empty(3) };
        let round = round([Some(empty(1)), Some(empty(2)), Some(third)]);
        assert_waits(&settled(&mut planner(1), &round), expected);
    }

    let mut planner = planner(1);
    planner.set_peers(PEERS.map(Into::into).into(), 4);
    let all = round([1, 2, 3].map(|key| Some(empty(key))));
    assert_waits(&settled(&mut planner, &all), "`expected_peers` is 4");
}

/// One founder in the model of founding.
struct Founder {
    key: u8,
    stored: Option<Format>,
    planner: Planner,
    round: Round,
    /// Decided, but not yet durable.
    decided: Option<Format>,
}

impl Founder {
    fn start(key: u8, stored: Option<Format>) -> Self {
        Self { key, stored, planner: planner(key), round: Round::new(), decided: None }
    }

    fn describe(&self) -> Description {
        self.stored.as_ref().map_or_else(|| empty(self.key), |at| member_of(at, self.key, None))
    }
}

/// Lets one founder make one probe, decide, or store its decision.
fn advance(founders: &mut [Founder; 3], at: usize, rng: &mut Rng, loss_per_mille: u32) {
    let descriptions = founders.each_ref().map(Founder::describe);
    let founder = &mut founders[at];
    let unasked: Vec<_> = (0..3).filter(|peer| !founder.round.contains_key(PEERS[*peer])).collect();
    if founder.stored.is_some() || founder.decided.is_some() {
        founder.stored = founder.stored.take().or(founder.decided.take());
    } else if !unasked.is_empty() {
        let peer = unasked[rng.below(unasked.len() as u64) as usize];
        let is_lost = peer != at && rng.chance(loss_per_mille);
        let probe = if is_lost { Err("no answer".into()) } else { Ok(descriptions[peer].clone()) };
        founder.round.insert(PEERS[peer].to_owned(), probe);
    } else if let Step::Format(format) = founder.planner.step(&core::mem::take(&mut founder.round))
    {
        founder.decided = Some(format);
    }
}

/// Interleaves the founders' steps with crashes and, if `wipes`, with lost directories. Checks that
/// no cluster gets a majority while a directory remains that may hold the writes of another.
fn run_founding(seed: u64, wipes: bool) -> [Founder; 3] {
    let mut rng = Rng::new(seed);
    let mut next_key = 4;
    let mut founders = [1, 2, 3].map(|key| Founder::start(key, None));
    let mut served = BTreeSet::new();
    for _ in 0..25 {
        let at = rng.below(3) as usize;
        match rng.below(8) {
            0 => founders[at] = Founder::start(founders[at].key, founders[at].stored.take()),
            1 if wipes => {
                founders[at] = Founder::start(next_key, None);
                next_key += 1;
            }
            // Long turns let one founder finish while another is paused between two probes.
            _ => (0..=rng.below(10)).for_each(|_| advance(&mut founders, at, &mut rng, 150)),
        }

        let stored =
            founders.iter().filter_map(|one| Some((one.key, one.stored.as_ref()?.cluster)));
        let stored: Vec<_> = stored.collect();
        let has_majority = |id| stored.iter().filter(|(_, cluster)| *cluster == id).count() >= 2;
        served.extend(stored.iter().filter(|(_, cluster)| has_majority(*cluster)).copied());

        let remaining = stored.iter().filter(|directory| served.contains(*directory));
        let remaining: BTreeSet<_> = remaining.map(|(_, cluster)| cluster).collect();
        assert!(remaining.len() <= 1, "seed {seed}: two clusters");
    }

    (0..60).for_each(|turn| advance(&mut founders, turn % 3, &mut rng, 0));
    founders
}

/// **J1** An empty node founds a cluster only after two consecutive rounds in which every listed
/// peer was empty, listed the same peers, and had the same key both times.
#[test]
fn j1_no_second_cluster_while_a_directory_of_the_first_remains() {
    (0..testkit::few_or_all(200, 3000)).for_each(|seed| drop(run_founding(seed, true)));
}

/// Founder 2 asks founder 1, and pauses. Founders 1 and 3 found a cluster and serve, and 3 is wiped.
/// Founder 2 then completes a round in which every answer is that of an empty node.
#[test]
fn round_that_spans_the_life_of_a_cluster_founds_nothing() {
    let mut planner = planner(2);
    assert_eq!(planner.step(&round([1, 2, 3].map(|key| Some(empty(key))))), Step::Probe);
    assert_eq!(planner.step(&round([1, 2, 7].map(|key| Some(empty(key))))), Step::Probe);
    let next = round([Some(member_of(&founded(1), 1, None)), Some(empty(2)), Some(empty(7))]);
    assert_eq!(planner.step(&next), Step::Format(founded(2)));
}

#[test]
fn founding_completes_after_crashes_at_any_step() {
    let expected = [1, 2, 3].map(|key| Some(founded(key)));
    for seed in 0..500 {
        assert_eq!(
            run_founding(seed, false).map(|founder| founder.stored),
            expected,
            "seed {seed}"
        );
    }
}
