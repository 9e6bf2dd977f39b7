//! Goal: each rule of the table. Method: units against rows in memory.

use super::*;
use crate::ids::GroupId;
use crate::ports::test_rows::Rows;

#[derive(Default)]
struct Replica {
    sessions: Sessions,
    rows: Rows,
    index: u64,
    time_ms: u64,
}

impl Replica {
    /// What becomes of a command in term 2, which is answered with itself.
    fn offer(&mut self, stamp: &Stamp, command: &str) -> String {
        self.index += 1;
        let (group, index, term) = (GroupId::new(1), LogIndex::new(self.index), Term::new(2));
        let at = ApplyContext { group, index, term, sub_index: 0, time_ms: self.time_ms };
        match self
            .sessions
            .admit(&mut self.rows, stamp, &at, (false, &[command.as_bytes()]))
            .unwrap()
        {
            None => {
                self.sessions.record(stamp, &[Response::Rejected(command.to_owned().into())]);
                "applied".to_owned()
            }
            Some(Ok(unit)) => format!("{} {:?}", unit.index, unit.responses),
            Some(Err(error)) => format!("{error:?}").split(' ').next().unwrap().to_owned(),
        }
    }

    fn flush(&mut self) {
        self.sessions.store(&mut self.rows).unwrap();
    }
}

fn node(id: u64, slot: u32, sequence: u64, since: u64) -> Stamp {
    let (client, since) = (Client::Node(id), LogIndex::new(since));
    Stamp { client, slot, sequence, since, term: Term::default() }
}

fn named(name: usize, sequence: u64, since: u64) -> Stamp {
    Stamp { client: Client::Named(name.to_string().into()), ..node(0, 0, sequence, since) }
}

#[test]
fn a_retry_gets_its_first_answer_whatever_other_slots_do() {
    let mut replica = Replica::default();
    assert_eq!(replica.offer(&node(1, 5, 1, 0), "a"), "applied");
    assert_eq!(replica.offer(&node(1, 0, 9, 0), "b"), "applied");
    assert_eq!(replica.offer(&node(2, 5, 1, 0), "c"), "applied");
    replica.flush();
    assert_eq!(replica.offer(&node(1, 5, 1, 0), "a"), r#"1 [Rejected(b"a")]"#);
    assert_eq!(replica.offer(&node(1, 0, 8, 0), "d"), "StaleSequence");
    let deposed = |sequence| Stamp { term: Term::new(1), ..node(1, 5, sequence, 0) };
    assert_eq!(replica.offer(&deposed(2), "e"), "Deposed");
    assert_eq!(replica.offer(&deposed(1), "a"), r#"1 [Rejected(b"a")]"#);
}

#[test]
fn answers_are_bounded_in_size_in_sum_and_in_age() {
    let (mut replica, large) = (Replica::default(), "x".repeat(SESSION_ANSWER_BYTES_MAX + 1));
    let is_kept = |replica: &mut Replica, slot, command| {
        assert_eq!(replica.offer(&node(1, slot, 1, 0), command), "applied");
        replica.offer(&node(1, slot, 1, 0), command) != "AnswerLost"
    };
    assert!(!is_kept(&mut replica, 0, &large[..]));
    assert_eq!((1..70).filter(|slot| is_kept(&mut replica, *slot, &large[1..])).count(), 63);
    replica.time_ms += ANSWER_AGE_MAX_MS + 1;
    assert!(is_kept(&mut replica, 70, ""));
    replica.flush();
    assert!(is_kept(&mut replica, 71, &large[1..]));
    assert_eq!(replica.offer(&node(1, 1, 1, 0), ""), "AnswerLost");
}

#[test]
fn a_session_that_has_expired_applies_no_old_unit_even_after_it_was_opened_again() {
    let mut replica = Replica::default();
    assert_eq!(replica.offer(&node(1, 1, 1, 0), "a"), "applied");
    replica.time_ms += HOUR_MS + 1;
    assert_eq!(replica.offer(&node(2, 0, 1, 0), "b"), "applied");
    assert_eq!(replica.offer(&node(1, 1, 1, 0), "a"), "SessionExpired");
    assert_eq!(replica.offer(&node(1, 0, 1, 1), "c"), "applied");
    assert_eq!(replica.offer(&node(1, 1, 1, 0), "a"), "SessionExpired");
}

#[test]
fn the_least_recently_used_session_goes_whenever_replicas_flush() {
    let rows = [false, true].map(|flushes| {
        let mut replica = Replica::default();
        for name in 0..NAMED_SESSIONS_MAX + 2 {
            replica.offer(&named(name, 0, replica.index), "");
            assert_eq!(replica.offer(&named(0, name as u64 + 1, 0), "a"), "applied");
            flushes.then(|| replica.flush());
        }
        let outcomes = [1, 2, 3].map(|name| replica.offer(&named(name, 1, 0), "a"));
        assert_eq!(outcomes, ["SessionExpired", "SessionExpired", "applied"]);
        assert_eq!(replica.offer(&named(3, 1, 0), "another"), "StaleSequence");
        assert_eq!(replica.offer(&named(1, 0, 0), ""), "SessionExpired", "a late opening");
        replica.flush();
        replica.rows.0
    });
    assert!(rows[0] == rows[1] && rows[0].len() == 2 * NAMED_SESSIONS_MAX + 1);
}
