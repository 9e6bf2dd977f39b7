//! The rebalance protocol, by scripts of calls against a clock that the test moves.

use bytes::Bytes;
use polyraft::Term;

use super::*;
use crate::consumers::limits::MEMBERS_MAX;
use crate::consumers::rows::{Protocol, StoredMember};
use crate::protocol::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};

const SESSION_S: u32 = 10;
const REBALANCE_S: u32 = 60;

/// A group, with all that it has put out. Tickets count from 1.
struct Script {
    group: Group,
    now: Instant,
    initial_delay: Duration,
    tickets: u64,
    joined: BTreeMap<Ticket, JoinGroupResponse>,
    synced: BTreeMap<Ticket, SyncGroupResponse>,
    unstored: Vec<(Membership, Stored)>,
    stored: Membership,
}

/// A JoinGroup of version 3 of a member that gets this id.
fn newcomer(id: &str) -> Join {
    let member = StoredMember {
        id: id.into(),
        session_timeout_ms: SESSION_S * 1_000,
        rebalance_timeout_ms: REBALANCE_S * 1_000,
        ..StoredMember::default()
    };
    let protocol_type = "consumer".into();
    Join {
        member,
        is_id_fresh: true,
        is_id_required: false,
        may_skip_assignment: false,
        protocol_type,
    }
    .offering(&["range"], "")
}

fn known(id: &str) -> Join {
    Join { is_id_fresh: false, ..newcomer(id) }
}

fn dynamic(member_id: &str) -> Identity<'_> {
    Identity { member_id, instance_id: None }
}

fn instance<'a>(member_id: &'a str, instance_id: &'a str) -> Identity<'a> {
    Identity { member_id, instance_id: Some(instance_id) }
}

impl Join {
    fn offering(mut self, names: &[&str], metadata: impl Into<Bytes>) -> Self {
        let metadata = metadata.into();
        let protocol = |name: &&str| Protocol { name: (*name).into(), metadata: metadata.clone() };
        self.member.protocols = names.iter().map(protocol).collect();
        self
    }

    fn of_instance(mut self, instance_id: &str) -> Self {
        self.member.instance_id = Some(instance_id.into());
        self
    }
}

impl Script {
    fn new() -> Self {
        Self {
            group: Group::default(),
            now: Instant::now(),
            initial_delay: Duration::from_secs(3),
            tickets: 0,
            joined: BTreeMap::new(),
            synced: BTreeMap::new(),
            unstored: Vec::new(),
            stored: Membership::default(),
        }
    }

    /// All members have joined generation 1. The first is the leader.
    fn completing(joins: impl IntoIterator<Item = Join>) -> Self {
        let mut script = Self::new();
        joins.into_iter().for_each(|join| _ = script.join(join));
        while script.group.phase == Phase::PreparingRebalance {
            script.pass(1);
        }
        script
    }

    /// Each member's assignment is its id.
    fn stable(joins: impl IntoIterator<Item = Join>) -> Self {
        let mut script = Self::completing(joins);
        let ids: Vec<_> = script.group.members.keys().cloned().collect();
        let assignments: Vec<_> = ids.iter().map(|id| (id.as_str(), id.as_str())).collect();
        ids.iter().for_each(|id| _ = script.sync(id, 1, &assignments));
        script.store();
        assert_eq!(script.group.phase, Phase::Stable);
        script
    }

    fn step<T>(&mut self, input: impl FnOnce(&mut Group, &mut Step) -> T) -> T {
        let (now, initial_delay) = (self.now, self.initial_delay);
        let mut step = Step { now, initial_delay, room_bytes: usize::MAX, outputs: Vec::new() };
        let result = input(&mut self.group, &mut step);
        for output in step.outputs {
            match output {
                Output::Joined(ticket, it) => assert_eq!(self.joined.insert(ticket, it), None),
                Output::Synced(ticket, it) => assert_eq!(self.synced.insert(ticket, it), None),
                Output::Store(membership, why) => self.unstored.push((membership, why)),
                Output::Rebalanced => {}
            }
        }
        result
    }

    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    fn join(&mut self, join: Join) -> Ticket {
        let ticket = self.ticket();
        self.step(|group, step| group.join(ticket, join, step));
        ticket
    }

    fn join_error(&mut self, join: Join) -> ErrorCode {
        let ticket = self.join(join);
        self.joined[&ticket].error_code
    }

    fn sync(&mut self, id: &str, generation_id: i32, assignments: &[(&str, &str)]) -> Ticket {
        let assignments = assignments.iter().map(|(id, assignment)| SyncGroupRequestAssignment {
            member_id: (*id).into(),
            assignment: Bytes::copy_from_slice(assignment.as_bytes()),
        });
        let (member_id, assignments, ticket) = (id.into(), assignments.collect(), self.ticket());
        let request =
            SyncGroupRequest { generation_id, member_id, assignments, ..Default::default() };
        self.step(|group, step| group.sync(ticket, &request, step));
        ticket
    }

    fn store(&mut self) {
        for (membership, why) in std::mem::take(&mut self.unstored) {
            self.stored = membership;
            self.step(|group, step| group.on_stored(why, step));
        }
    }

    fn beat(&mut self, who: Identity<'_>, generation: i32) -> ErrorCode {
        self.group.heartbeat(who, generation, self.now)
    }

    /// Wakes the group only when it asks for that.
    fn pass(&mut self, seconds: u32) {
        let end = self.now + Duration::from_secs(seconds.into());
        while let Some(at) = self.group.wake().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.step(Group::on_time);
            assert!(self.group.wake().is_none_or(|next| next > self.now), "a timer spins");
        }
        self.now = end;
    }

    /// These members send a heartbeat every second.
    fn pass_beating(&mut self, seconds: u32, ids: &[&str]) {
        for _ in 0..seconds {
            ids.iter().for_each(|id| _ = self.beat(dynamic(id), self.group.generation));
            self.pass(1);
        }
    }

    fn fail_over(&mut self) {
        self.group = Group::restore(self.stored.clone(), self.now);
        self.unstored.clear();
    }

    /// The generation, the leader, and the members that a join was told.
    fn told(&self, ticket: Ticket) -> (i32, &str, Vec<&str>) {
        let answer = &self.joined[&ticket];
        assert_eq!(answer.error_code, ErrorCode::NONE);
        let members = answer.members.iter().map(|it| it.member_id.as_str());
        (answer.generation_id, &answer.leader, members.collect())
    }

    fn members(&self) -> Vec<&str> {
        self.group.members.keys().map(String::as_str).collect()
    }
}

#[test]
fn the_first_rebalance_waits_while_members_keep_coming() {
    let mut script = Script::new();
    let b = script.join(newcomer("b"));
    script.pass(2);
    let a = script.join(newcomer("a"));
    script.pass(3);
    assert!(script.joined.is_empty());
    script.pass(1);
    assert_eq!(script.told(b), (1, "b", vec!["a", "b"]));
    assert_eq!(script.told(a), (1, "b", vec![]));
}

#[test]
fn a_group_that_has_emptied_waits_like_a_new_one() {
    let mut script = Script::stable([newcomer("gone")]);
    script.pass(SESSION_S);
    let a = script.join(newcomer("a"));
    for id in ["b", "c"] {
        script.pass(2);
        script.join(newcomer(id));
    }
    script.pass(5);
    assert_eq!(script.told(a), (3, "a", vec!["a", "b", "c"]));
}

#[test]
fn a_rebalance_stops_waiting_for_a_member_that_is_refused() {
    let mut script = Script::stable([newcomer("a")]);
    script.join(Join { is_id_required: true, ..newcomer("b") });
    let a = script.join(known("a"));
    let large = known("b").offering(&["range"], vec![0; GROUP_BYTES_MAX]);
    assert_eq!(script.join_error(large), ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(script.told(a), (2, "a", vec!["a"]));
}

#[test]
fn a_remaining_member_succeeds_the_leader() {
    let mut script = Script::stable(["b", "c"].map(newcomer));
    script.step(|group, step| group.leave(&[dynamic("b")], step));
    let a = script.join(newcomer("a"));
    script.join(known("c"));
    assert_eq!(script.told(a), (2, "c", vec![]));
}

#[test]
fn the_first_rebalance_ends_with_the_rebalance_timeout_all_the_same() {
    let mut script = Script::new();
    for second in 0..REBALANCE_S {
        assert!(script.joined.is_empty());
        script.join(newcomer(&second.to_string()));
        script.pass(1);
    }
    assert_eq!(script.joined.len(), REBALANCE_S as usize);
}

#[test]
fn a_member_gets_its_id_first_and_holds_up_a_rebalance_until_the_id_lapses() {
    let mut script = Script::stable([newcomer("a")]);
    for id in ["b", "c"] {
        let ticket = script.join(Join { is_id_required: true, ..newcomer(id) });
        let answer = &script.joined[&ticket];
        assert_eq!(
            (answer.error_code, answer.member_id.as_str()),
            (ErrorCode::MEMBER_ID_REQUIRED, id)
        );
    }
    assert_eq!(script.beat(dynamic("a"), 1), ErrorCode::NONE);
    script.join(known("b"));
    let a = script.join(known("a"));
    script.pass(SESSION_S - 1);
    assert!(!script.joined.contains_key(&a));
    script.pass(1);
    assert_eq!(script.told(a), (2, "a", vec!["a", "b"]));
    assert_eq!(script.join_error(known("c")), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn no_assignment_is_told_before_it_is_stored_and_the_first_set_counts() {
    let mut script = Script::completing(["a", "b", "c"].map(newcomer));
    let b = script.sync("b", 1, &[("b", "from a follower")]);
    let first = script.sync("a", 1, &[("a", "0"), ("b", "1"), ("unknown", "2")]);
    assert!(script.synced.is_empty());
    let again = script.sync("a", 1, &[("a", "1"), ("b", "0")]);
    assert_eq!(script.synced[&first].error_code, ErrorCode::REBALANCE_IN_PROGRESS);
    script.store();
    let c = script.sync("c", 1, &[]);
    assert_eq!([again, b, c].map(|it| script.synced[&it].assignment.clone()), ["0", "1", ""]);
    assert_eq!(script.stored.members[1].assignment, "1");
}

#[test]
fn an_eager_rebalance_takes_commits_until_the_next_generation_begins() {
    let mut script = Script::stable([newcomer("a")]);
    let commit = |script: &mut Script, id, generation| {
        script.group.admit_commit(dynamic(id), generation, script.now)
    };
    script.join(newcomer("b"));
    assert_eq!(script.beat(dynamic("a"), 1), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(commit(&mut script, "a", 1), Ok(()));
    let a = script.join(known("a"));
    assert_eq!(script.told(a), (2, "a", vec!["a", "b"]));
    assert_eq!(commit(&mut script, "a", 1), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(commit(&mut script, "a", 2), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    script.sync("a", 2, &[]);
    script.store();
    assert_eq!(commit(&mut script, "a", 2), Ok(()));
    assert_eq!(commit(&mut script, "", -1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

/// A cooperative consumer gives up a partition, and says so by joining with other metadata.
#[test]
fn a_follower_causes_a_rebalance_only_with_new_metadata() {
    let owning = |join: Join, owned: &'static str| join.offering(&["cooperative-sticky"], owned);
    let mut script = Script::stable([owning(newcomer("a"), ""), owning(newcomer("b"), "0 1")]);
    let same = script.join(owning(known("b"), "0 1"));
    assert_eq!((script.told(same), script.group.phase), ((1, "a", vec![]), Phase::Stable));
    script.join(owning(known("b"), "0"));
    assert_eq!(script.beat(dynamic("a"), 1), ErrorCode::REBALANCE_IN_PROGRESS);
    let a = script.join(owning(known("a"), ""));
    assert_eq!(script.told(a).0, 2);
    assert_eq!(script.joined[&a].members[1].metadata, "0");
}

#[test]
fn a_leader_that_joins_a_stable_group_causes_a_rebalance() {
    let mut script = Script::stable(["a", "b"].map(newcomer));
    script.join(known("a"));
    assert_eq!(script.group.phase, Phase::PreparingRebalance);
}

#[test]
fn assignments_that_a_join_has_overtaken_are_not_told() {
    let mut script = Script::completing([newcomer("a")]);
    let sync = script.sync("a", 1, &[("a", "0")]);
    script.join(newcomer("b"));
    script.join(known("a"));
    script.store();
    assert_eq!(script.synced[&sync].error_code, ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!((script.group.phase, script.group.generation), (Phase::CompletingRebalance, 2));
}

#[test]
fn the_common_protocol_with_most_votes_wins() {
    let offers: [(&str, &[&str]); 3] =
        [("a", &["own", "x", "y"]), ("b", &["y", "x"]), ("c", &["y", "x"])];
    let mut script = Script::completing(offers.map(|(id, names)| newcomer(id).offering(names, "")));
    assert_eq!(script.joined[&Ticket(1)].protocol_name.as_deref(), Some("y"));
    let other_type = Join { protocol_type: "connect".into(), ..newcomer("d").offering(&["y"], "") };
    for join in [newcomer("d").offering(&["own"], ""), newcomer("d").offering(&[], ""), other_type]
    {
        assert_eq!(script.join_error(join), ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }
}

#[test]
fn a_silent_member_expires_and_the_last_one_leaves_an_empty_generation() {
    let mut script = Script::stable(["a", "b"].map(newcomer));
    script.pass_beating(SESSION_S - 1, &["b"]);
    assert_eq!(script.group.phase, Phase::Stable);
    script.pass_beating(1, &["b"]);
    let b = script.join(known("b"));
    assert_eq!(script.told(b), (2, "b", vec!["b"]));
    script.pass(SESSION_S);
    script.store();
    assert_eq!((script.stored.generation, script.stored.members.len()), (3, 0));
    assert_eq!((script.group.phase, script.group.wake()), (Phase::Empty, None));
}

#[test]
fn a_member_that_only_sends_heartbeats_is_dropped_at_the_rebalance_timeout() {
    let mut script = Script::stable(["a", "b"].map(newcomer));
    let b = script.join(known("b").offering(&["range"], "new"));
    script.pass_beating(REBALANCE_S - 1, &["a"]);
    assert_eq!(script.members(), ["a", "b"]);
    script.pass(1);
    assert_eq!(script.told(b), (2, "b", vec!["b"]));
}

#[test]
fn a_leader_that_never_syncs_is_dropped() {
    let mut script = Script::completing(["a", "b"].map(newcomer));
    let b = script.sync("b", 1, &[]);
    script.pass_beating(REBALANCE_S, &["a"]);
    assert_eq!(script.synced[&b].error_code, ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(script.members(), ["b"]);
}

#[test]
fn a_follower_that_never_syncs_is_dropped_from_a_stable_group() {
    let mut script = Script::completing(["a", "b"].map(newcomer));
    script.sync("a", 1, &[]);
    script.store();
    script.pass_beating(REBALANCE_S, &["a", "b"]);
    assert_eq!((script.members(), script.group.phase), (vec!["a"], Phase::PreparingRebalance));
}

#[test]
fn a_static_leader_that_has_restarted_learns_that_it_leads_if_it_can_skip_the_assignment() {
    let mut script =
        Script::stable([newcomer("a").of_instance("i"), newcomer("b").of_instance("j")]);
    for (id, instance, members) in [("a2", "i", 2), ("b2", "j", 0)] {
        let restart =
            script.join(Join { may_skip_assignment: true, ..newcomer(id).of_instance(instance) });
        script.store();
        let told = &script.joined[&restart];
        assert_eq!(
            (told.leader.as_str(), told.members.len(), told.skip_assignment),
            ("a2", members, members > 0)
        );
    }
}

#[test]
fn a_static_member_restarts_without_a_rebalance_and_fences_its_predecessor() {
    let mut script = Script::stable([newcomer("a").of_instance("i"), newcomer("b")]);
    let restart = script.join(Join { is_id_required: true, ..newcomer("a2").of_instance("i") });
    assert!(!script.joined.contains_key(&restart), "the new id is told before it is stored");
    script.store();
    assert_eq!(script.told(restart), (1, "a", vec![]));
    script.fail_over();
    let sync = script.sync("a2", 1, &[]);
    assert_eq!(script.synced[&sync].assignment, "a");
    assert_eq!(script.beat(instance("a", "i"), 1), ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(script.join_error(known("a").of_instance("i")), ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(script.beat(instance("a2", "j"), 1), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(
        (script.beat(dynamic("b"), 1), script.group.leader.as_str()),
        (ErrorCode::NONE, "a2")
    );
}

#[test]
fn a_static_member_that_restarts_before_its_sync_or_with_another_protocol_causes_a_rebalance() {
    let mut script = Script::completing([newcomer("a"), newcomer("b").of_instance("i")]);
    let sync = script.sync("b", 1, &[]);
    script.join(newcomer("b2").of_instance("i"));
    assert_eq!(script.synced[&sync].error_code, ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(script.group.phase, Phase::PreparingRebalance);

    let mut script = Script::stable([newcomer("a").of_instance("i")]);
    let restart = script.join(newcomer("a2").of_instance("i").offering(&["sticky", "range"], ""));
    assert_eq!(script.told(restart), (2, "a2", vec!["a2"]));
}

#[test]
fn a_static_member_outlasts_the_rebalance_timeout_but_does_not_lead() {
    let mut script = Script::stable([newcomer("a").of_instance("i")]);
    let b = script.join(newcomer("b"));
    script.pass_beating(REBALANCE_S, &["a"]);
    assert_eq!(script.told(b), (2, "b", vec!["a", "b"]));
}

#[test]
fn a_static_member_whose_id_a_failover_has_lost_is_not_fenced() {
    let [zombie, stored, lost] = [1, 2, 2].map(|term| member_id::fresh("i", Term::new(term)));
    let mut script = Script::stable([newcomer("a"), newcomer(&stored).of_instance("i")]);
    assert_eq!(script.beat(instance(&lost, "i"), 1), ErrorCode::FENCED_INSTANCE_ID);
    script.join(known("a"));
    let restart = script.join(newcomer(&lost).of_instance("i"));
    assert_eq!(script.told(restart).0, 2);
    script.fail_over();
    assert_eq!(script.beat(instance(&lost, "i"), 2), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(script.beat(instance(&zombie, "i"), 1), ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn a_batch_of_leaves_has_a_code_for_each() {
    let mut script = Script::stable([newcomer("a"), newcomer("b").of_instance("i"), newcomer("c")]);
    let leaving = [instance("x", "i"), instance("", "i"), dynamic("a"), dynamic("a"), dynamic("")];
    let (none, unknown) = (ErrorCode::NONE, ErrorCode::UNKNOWN_MEMBER_ID);
    let codes = script.step(|group, step| group.leave(&leaving, step));
    assert_eq!(codes, [ErrorCode::FENCED_INSTANCE_ID, none, none, unknown, unknown]);
    let c = script.join(known("c"));
    assert_eq!(script.told(c), (2, "c", vec!["c"]));
}

#[test]
fn restored_members_get_a_whole_session() {
    let mut script = Script::stable(["a", "b"].map(newcomer));
    script.pass(SESSION_S - 1);
    script.fail_over();
    script.pass(SESSION_S - 1);
    assert_eq!(script.beat(dynamic("a"), 1), ErrorCode::NONE);
    script.pass(1);
    assert_eq!(script.members(), ["a"]);
}

#[test]
fn members_metadata_and_assignments_are_bounded() {
    let half = "x".repeat(GROUP_BYTES_MAX / 2);
    let large = |join: Join| join.offering(&["range"], half.clone());
    let mut script = Script::stable([large(newcomer("a"))]);
    assert_eq!(script.join_error(large(newcomer("b"))), ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(script.join_error(large(known("a"))), ErrorCode::NONE);
    let sync = script.sync("a", 2, &[("a", &half)]);
    assert_eq!(script.synced[&sync].error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);

    let mut script = Script::new();
    let mut ask =
        |n: usize| script.join_error(Join { is_id_required: true, ..newcomer(&n.to_string()) });
    assert!((0..MEMBERS_MAX).all(|n| ask(n) == ErrorCode::MEMBER_ID_REQUIRED));
    assert_eq!(ask(MEMBERS_MAX), ErrorCode::GROUP_MAX_SIZE_REACHED);
}

impl Script {
    /// One of nine inputs, for one of the group's members or a new one.
    fn act(&mut self, action: u8, choice: usize) {
        let fresh = format!("m{}", self.tickets);
        let id = self.members().get(choice).map_or_else(|| fresh.clone(), |id| (*id).to_owned());
        match action {
            0 => _ = self.join(newcomer(&fresh)),
            1 => _ = self.join(newcomer(&fresh).of_instance(&choice.to_string())),
            2 => _ = self.join(Join { is_id_required: true, ..newcomer(&fresh) }),
            3 => _ = self.join(known(&id)),
            4 => _ = self.sync(&id, self.group.generation, &[(&id, "0")]),
            5 => _ = self.step(|group, step| group.leave(&[dynamic(&id)], step)),
            6 => _ = self.beat(dynamic(&id), self.group.generation),
            7 => self.store(),
            _ => self.pass(3 * choice as u32),
        }
    }
}

proptest::proptest! {
    /// `Script::step` fails on a second answer.
    #[test]
    fn every_call_is_answered_once_and_an_abandoned_group_becomes_empty(
        actions in proptest::collection::vec((0..9_u8, 0..3_usize), 0..80),
    ) {
        let mut script = Script::new();
        actions.into_iter().for_each(|(action, choice)| script.act(action, choice));
        script.store();
        script.pass(3_600);
        script.store();
        assert_eq!((script.joined.len() + script.synced.len()) as u64, script.tickets);
        assert_eq!((script.group.phase, script.group.wake()), (Phase::Empty, None));
        assert!(script.group.is_vacant() && script.stored.members.is_empty());
    }
}
