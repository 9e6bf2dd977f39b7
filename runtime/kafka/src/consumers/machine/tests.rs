//! The state machine, called directly on a state in memory.

use polyraft::testing::MemoryState;
use polyraft::{GroupId, LogIndex, Term};

use super::*;
use crate::consumers::commands::{DeleteGroup, OffsetKeys, Partitions};
use crate::consumers::limits::OFFSET_RETENTION_MS;
use crate::consumers::rows::StoredMember;
use crate::participant::{End, Producer, Ticket};

#[derive(Default)]
struct Replica {
    state: MemoryState,
    time_ms: u64,
    applied: u64,
}

fn partition(index: u32) -> PartitionId {
    PartitionId::new(u128::MAX - 7, index)
}

fn commit_of(generation: i32, indexes: impl IntoIterator<Item = u32>, offset: i64) -> Commit {
    let offset = Offset { offset, leader_epoch: -1, ..Offset::default() };
    let offsets = indexes
        .into_iter()
        .map(|index| PartitionOffset { partition: partition(index), offset: offset.clone() });
    Commit { generation, offsets: offsets.collect(), is_disk_full: false, ticket: None }
}

impl Replica {
    fn try_apply(&mut self, command: &[u8]) -> Result<Response, ApplyError> {
        self.applied += 1;
        let (group, index, term) = (GroupId::new(1), LogIndex::new(self.applied), Term::new(1));
        let context = ApplyContext { group, index, term, sub_index: 0, time_ms: self.time_ms };
        GroupsMachine.apply(&mut self.state, &context, command)
    }

    fn apply(&mut self, group: &str, change: Change) -> Response {
        self.try_apply(&change.of(group)).unwrap()
    }

    fn store(&mut self, group: &str, generation: i32, members: usize) {
        let members = vec![StoredMember::default(); members];
        self.apply(group, Change::Store(Membership { generation, members, ..Default::default() }));
    }

    fn commit(&mut self, group: &str, commit: Commit) -> Committed {
        let response = self.apply(group, Change::Commit(commit));
        let answer = Committed::decode(response.body().clone()).unwrap();
        assert_eq!(response.is_accepted(), !answer.is_fenced);
        answer
    }

    fn pages(&self, group: &str, question: Question) -> Vec<Page> {
        let read = |after| GroupsMachine.query(&self.state, &question.clone().of(group, after));
        let page = |after| Page::decode(read(after).unwrap()).unwrap();
        std::iter::successors(Some(page(None)), |it| Some(page(Some(it.last.clone()?)))).collect()
    }

    fn offsets(&self, group: &str) -> Vec<(u32, i64)> {
        let offsets =
            self.pages(group, Question::AllOffsets(())).into_iter().flat_map(|it| it.offsets);
        offsets.map(|it| (it.partition.index, it.offset.offset)).collect()
    }

    /// Whether it is accepted.
    fn commit_within(&mut self, (id, number): (i64, u64), offset: i64) -> bool {
        let ticket = Some(Ticket { producer: Producer::new(id, 0), number, ..Ticket::default() });
        self.apply("g", Change::Commit(Commit { ticket, ..commit_of(-1, [0], offset) }))
            .is_accepted()
    }

    fn end(&mut self, (id, number): (i64, u64), commits: bool) {
        self.apply(
            "",
            Change::End(End { producer: Producer::new(id, 0), number, commits, time_ms: 0 }),
        );
    }

    fn expired(&self) -> OffsetKeys {
        let rows =
            self.pages("", Question::Survey(self.time_ms)).into_iter().flat_map(|it| it.surveyed);
        OffsetKeys { keys: rows.filter(|it| it.is_expired).map(|it| it.key).collect() }
    }

    fn expire_at(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
        self.apply("", Change::Expire(self.expired()));
    }
}

#[test]
fn commits_of_old_generations_and_of_outsiders_are_rejected() {
    let mut replica = Replica::default();
    replica.store("g", 5, 1);
    for (generation, is_fenced) in [(5, false), (6, false), (4, true), (-1, true)] {
        let answer = replica.commit("g", commit_of(generation, [0], generation.into()));
        assert_eq!(answer.is_fenced, is_fenced, "generation {generation}");
    }
    assert_eq!(replica.offsets("g"), [(0, 6)]);
    replica.store("g", 7, 0);
    assert!(replica.commit("g", commit_of(6, [0], 0)).is_fenced);
    assert!(!replica.commit("g", commit_of(-1, [0], 0)).is_fenced);
}

#[test]
fn groups_whose_ids_begin_alike_have_their_own_offsets() {
    let (mut replica, groups) = (Replica::default(), ["", "\0", "a", "a\0", "ab"]);
    for (offset, group) in (0..).zip(groups) {
        replica.commit(group, commit_of(-1, [0, 1], offset));
    }
    replica.apply("a", Change::DeleteOffsets(Partitions { partitions: vec![partition(1)] }));
    let expected: [&[_]; 5] =
        [&[(0, 0), (1, 0)], &[(0, 1), (1, 1)], &[(0, 2)], &[(0, 3), (1, 3)], &[(0, 4), (1, 4)]];
    assert_eq!(groups.map(|group| replica.offsets(group)), expected);
}

#[test]
fn a_full_disk_takes_only_offsets_that_have_a_row() {
    let mut replica = Replica::default();
    replica.commit("g", commit_of(-1, [1], 10));
    let answer = replica.commit("g", Commit { is_disk_full: true, ..commit_of(-1, 0..3, 20) });
    assert_eq!((answer.skipped, replica.offsets("g")), (vec![0, 2], vec![(1, 20)]));
}

#[test]
fn offsets_expire_a_week_after_the_last_member_or_else_after_their_commit() {
    let (mut replica, week) = (Replica::default(), OFFSET_RETENTION_MS);
    replica.store("members", 1, 1);
    replica.commit("members", commit_of(1, [0], 1));
    replica.commit("outsider", commit_of(-1, [0], 1));
    replica.time_ms = 5;
    replica.commit("outsider", commit_of(-1, [1], 1));
    replica.expire_at(week);
    assert_eq!(replica.offsets("outsider"), [(1, 1)]);
    replica.store("members", 2, 0);
    replica.expire_at(2 * week - 1);
    assert_eq!((replica.offsets("members"), replica.offsets("outsider")), (vec![(0, 1)], vec![]));
    replica.expire_at(2 * week);
    assert_eq!(replica.offsets("members"), []);
}

#[test]
fn an_offset_that_was_renewed_since_the_survey_stays() {
    let mut replica = Replica::default();
    let mut commit = commit_of(-1, [0, 1], 1);
    commit.offsets.iter_mut().for_each(|it| it.offset.retention_ms = Some(100));
    replica.commit("g", commit);
    replica.time_ms = 100;
    let expired = replica.expired();
    replica.commit("g", commit_of(-1, [1], 2));
    replica.apply("", Change::Expire(expired));
    assert_eq!(replica.offsets("g"), [(1, 2)]);
}

#[test]
fn a_large_group_is_deleted_at_once_and_removed_in_steps() {
    let (mut replica, count) = (Replica::default(), 5 * PAGE_ROWS_MAX / 2);
    replica.commit("g", commit_of(-1, 0..count as u32, 1));
    assert_eq!(replica.pages("g", Question::AllOffsets(())).len(), 3);
    assert_eq!(replica.offsets("g").len(), count);
    let careful = Change::DeleteGroup(DeleteGroup { unless_offsets: true }).of("g");
    assert!(matches!(replica.try_apply(&careful), Err(ApplyError::Rejected { .. })));
    replica.apply("g", Change::DeleteGroup(DeleteGroup::default()));
    replica.commit("g", commit_of(-1, [7], 2));
    assert_eq!(
        (replica.offsets("g"), replica.expired().keys.len()),
        (vec![(7, 2)], count - PAGE_ROWS_MAX)
    );
    replica.expire_at(0);
    replica.apply("g", Change::DeleteGroup(DeleteGroup::default()));
    assert_eq!(Vec::from_iter(replica.state.rows().keys()), [LAST_INCARNATION]);
}

#[test]
fn pages_of_groups_end_by_their_size() {
    let mut replica = Replica::default();
    for group in ["a", "b", "c"] {
        let leader = "x".repeat(PAGE_BYTES / 2);
        replica.apply(group, Change::Store(Membership { leader, ..Membership::default() }));
    }
    replica.commit("d", commit_of(-1, [0], 1));
    let ids = |page: Page| Vec::from_iter(page.groups.into_iter().map(|it| it.id));
    let pages = replica.pages("", Question::Groups(()));
    assert_eq!(Vec::from_iter(pages.into_iter().map(ids)), [["a", "b"], ["c", "d"]]);
}

#[test]
fn a_newer_version_s_command_faults_the_replica() {
    let mut replica = Replica::default();
    assert!(matches!(replica.try_apply(b"\x7a\x00"), Err(ApplyError::Decode { .. })));
    assert!(replica.apply("", Change::Barrier(())).is_accepted());
}

#[test]
fn the_later_commit_counts_whenever_its_transaction_ends() {
    let mut replica = Replica::default();
    assert!(replica.commit_within((1, 10), 1) && replica.commit_within((2, 10), 2));
    assert_eq!(
        (replica.offsets("g"), pending::unstable(&replica.state, "g").unwrap().len()),
        (vec![], 1)
    );
    [2, 1].into_iter().for_each(|id| replica.end((id, 10), true));
    assert_eq!(replica.offsets("g"), [(0, 2)]);

    assert!(replica.commit_within((1, 11), 3));
    replica.commit("g", commit_of(-1, [0], 4));
    replica.end((1, 11), true);
    assert_eq!(replica.offsets("g"), [(0, 4)]);
}

#[test]
fn late_offsets_and_late_markers_change_nothing() {
    let mut replica = Replica::default();
    replica.end((1, 10), false);
    assert!(!replica.commit_within((1, 10), 1) && replica.commit_within((1, 11), 2));
    replica.end((1, 10), false);
    let sweep = Change::DeleteGroup(DeleteGroup { unless_offsets: true }).of("g");
    assert!(replica.try_apply(&sweep).is_err());
    replica.end((1, 11), true);
    assert_eq!(replica.offsets("g"), [(0, 2)]);
}

#[test]
fn a_group_has_a_bounded_amount_of_pending_offsets_and_no_new_one_on_a_full_disk() {
    let mut replica = Replica::default();
    let large = |id| {
        let ticket =
            Some(Ticket { producer: Producer::new(id, 0), number: 1, ..Ticket::default() });
        let mut commit = Commit { ticket, ..commit_of(-1, 0..500, 1) };
        commit.offsets.iter_mut().for_each(|it| it.offset.metadata = "m".repeat(4_000));
        commit
    };
    assert!(replica.apply("g", Change::Commit(large(1))).is_accepted());
    assert!(!replica.apply("g", Change::Commit(large(2))).is_accepted());
    replica.end((1, 1), false);
    assert_eq!(replica.commit("g", Commit { is_disk_full: true, ..large(2) }).skipped.len(), 500);
    assert!(replica.apply("g", Change::Commit(large(3))).is_accepted());
}
