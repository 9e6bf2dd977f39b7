//! Goal: both versions read back as they were written, and no bytes make a decoder panic.

use bytes::Bytes;
use polyraft_core::entry::{
    CompactionPoint, Configuration, EntryKind, HardState, LogEntry, Member,
};
use polyraft_core::ids::{NodeId, ReplicaId};
use polyraft_core::ports::GroupIdentity;
use proptest::prelude::*;

use super::*;

const VERSIONS: [Version; 2] = [Version::One, Version::Two];

fn full_append() -> GroupAppend {
    let entry = |at, term, data: &'static [u8]| LogEntry {
        index: LogIndex::new(at),
        term: Term::new(term),
        kind: EntryKind::Normal,
        data: Bytes::from_static(data),
    };
    let member = Member { replica: ReplicaId::new(4), node: NodeId::new(5) };
    GroupAppend {
        group: GroupId::new(3),
        create: Some(GroupIdentity { name: "a".into(), replica: ReplicaId::new(4) }),
        hard_state: Some(HardState { vote: Some(ReplicaId::new(4)), ..HardState::default() }),
        configuration: Some(Configuration::initial(vec![member])),
        entries: vec![entry(1, 2, b"one"), entry(2, 3, b""), entry(3, 3, b"three")],
        compact: Some(CompactionPoint { index: LogIndex::new(1), term: Term::new(2) }),
    }
}

fn record(version: Version) -> Vec<u8> {
    let (mut record, full) = (RecordWriter::default(), full_append());
    let blocks = encode_record(&mut record, (version, 9), &[(&full, false), (&full, true)]);
    let out = record.parts().concat();
    assert_eq!(blocks, decode_all(&out), "both sides see the same blocks");
    assert!(blocks[1].compact.is_some_and(|compaction| compaction.resets));
    out
}

fn decode_all(record: &[u8]) -> Vec<Block> {
    let frames = Header::of(record, 9).map(|header| header.frames).unwrap_or_default();
    assert!(frames.iter().all(|frame| frame.entries(record).count() <= record.len()));
    frames.into_iter().filter_map(|frame| frame.block(record).ok()).collect()
}

fn with_vote(version: Version, entries: Vec<LogEntry>) -> Vec<u8> {
    let mut record = RecordWriter::default();
    let (term, vote, commit) = (Term::new(7), Some(ReplicaId::new(8)), LogIndex::new(9));
    let hard_state = Some(HardState { term, vote, commit });
    let append = GroupAppend { hard_state, entries, ..GroupAppend::empty(GroupId::new(6)) };
    encode_record(&mut record, (version, 5), &[(&append, false)]);
    record.parts().concat()
}

#[test]
fn the_first_layout_is_as_in_format_md() {
    let out = with_vote(Version::One, Vec::new());
    assert_eq!(out.len(), 2 * 44 + 25 + 8);
    assert_eq!(out[..4], [1, 0, 0, 0]);
    assert_eq!(out[8..24], [5, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 25, 0, 0, 0]);
    assert_eq!(out[24..40], [6, 0, 0, 0, 0, 0, 0, 0, 44, 0, 0, 0, 25, 0, 0, 0]);
    assert_eq!((out[44], out[45], out[53], out[61]), (2, 7, 8, 9));
    assert_eq!(out[..44], out[69..113]);
    assert_eq!(out[113..117], [44, 0, 0, 0]);
}

#[test]
fn the_second_layout_is_as_in_format_md() {
    let out = with_vote(Version::Two, full_append().entries[..1].to_vec());
    assert_eq!(out.len(), 2 * 89 + 20 + 8);
    assert_eq!(out[..4], [2, 0, 0, 0]);
    assert_eq!(out[8..28], [5, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 20, 0, 0, 0, 89, 0, 0, 0]);
    assert_eq!((out[28], out[36], out[37], out[45], out[53]), (6, 2 | 8, 7, 8, 9));
    assert_eq!((out[61], out[69], out[73], out[77], out[81]), (1, 1, 3, 1, 2));
    assert_eq!(out[106..109], *b"one");
    assert_eq!(out[..89], out[109..198]);
    assert_eq!(out[198..202], [89, 0, 0, 0]);
}

#[test]
fn a_record_under_another_sequence_or_cut_anywhere_is_refused() {
    for record in VERSIONS.map(record) {
        assert_eq!(Header::of(&record, 10).unwrap_err(), Malformed("record sequence"));
        for len in 0..record.len() {
            assert!(Header::of(&record[..len], 9).is_err(), "{len}");
        }
    }
}

#[test]
fn an_entry_is_not_taken_for_another() {
    let record = record(Version::Two);
    let header = Header::of(&record, 9).unwrap();
    let bytes = header.frames[0].entries(&record).next().unwrap().1.unwrap().bytes;
    let is_sound = |group, index| {
        StoredEntry::checked(bytes, GroupId::new(group), LogIndex::new(index)).is_some()
    };
    assert_eq!([is_sound(3, 1), is_sound(3, 2), is_sound(4, 1)], [true, false, false]);
}

proptest! {
    #[test]
    fn decoders_survive_any_bytes(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        decode_all(&bytes);
        let (group, content) = (GroupId::new(1), Content::Checksum(crc32c::crc32c(&bytes)));
        let _ = Frame { group, place: 0..bytes.len(), content }.block(&bytes);
        let _ = crate::journal::meta::decode_meta(group, &bytes);
        let _ = StoredEntry::checked(&bytes, group, LogIndex::new(u64::MAX));
    }

    #[test]
    fn decoders_survive_bad_fields_under_good_checksums(
        at in 16usize..300, field in prop_oneof![0..8u32, any::<u32>()],
    ) {
        let mut bytes = record(Version::Two);
        let header_bytes = second_header(&bytes).unwrap().len();
        bytes[at..at + 4].copy_from_slice(&field.to_le_bytes());
        let crc = header_crc(&bytes[..header_bytes]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        decode_all(&bytes);

        let mut bytes = record(Version::One)[64..].to_vec();
        bytes[at..at + 4].copy_from_slice(&field.to_le_bytes());
        for len in [bytes.len(), at] {
            let content = Content::Checksum(crc32c::crc32c(&bytes[..len]));
            let _ = Frame { group: GroupId::new(3), place: 0..len, content }.block(&bytes);
        }
    }
}
