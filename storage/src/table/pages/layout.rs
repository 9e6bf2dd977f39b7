//! Layout: the bytes of LMDB's pages on a 64-bit machine, in that machine's byte order.
//!
//! Promise: bytes that break a rule give an error of the kind `InvalidData`.
//! Not here: tables with duplicate keys, which polyraft does not create.
//! Source: LMDB's `mdb.c`: `MDB_page`, `MDB_node`, `MDB_db` and `MDB_meta`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

pub(super) const META_PAGES: u64 = 2;

// A page's header begins with its number. Offsets of its nodes follow up to `lower`, and the nodes lie from `upper` on.
pub(super) const HEADER_BYTES: usize = 16;
const KIND_AT: usize = 10;
const LOWER_AT: usize = 12;
const UPPER_AT: usize = 14;
const OVERFLOW_PAGES_AT: usize = 12;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const OVERFLOW: u16 = 4;
const META: u16 = 8;

// A node: u32 length of the value, u16 flags, u16 length of the key, key, value. In a branch the first two are the child.
const NODE_BYTES: usize = 8;
const BIG_DATA: u16 = 1;
const SUB_DATA: u16 = 2;

// A tree: u32 unused, u16 flags, u16 depth, four counts and the root.
const TREE_BYTES: usize = 48;
const INTEGER_KEYS: u16 = 8;
const NO_ROOT: u64 = u64::MAX;
const DEPTH_MAX: u16 = 32;

const MAGIC: u32 = 0xBEEF_C0DE;
const MAGIC_AT: usize = 16;
const VERSION_AT: usize = 20;
const PAGE_BYTES_AT: usize = 40;
const FREE_TREE_AT: usize = 40;
const TABLES_TREE_AT: usize = 88;
const LAST_PAGE_AT: usize = 136;
const COMMIT_AT: usize = 144;
const META_BYTES: usize = 152;
/// Free pages at the end may never have been written. This is more than a transaction keeps in memory.
const UNWRITTEN_PAGES_MAX: u64 = 1 << 20;

/// The newer of a file's two meta pages.
#[derive(Debug)]
pub(crate) struct Meta {
    pub(super) page_bytes: u64,
    /// Pages that are used or free.
    pub(super) pages: u64,
    /// Pages that the file has.
    pub(super) file_pages: u64,
    pub(super) free: Tree,
    pub(super) tables: Tree,
    /// Whether the other one is not of the commit before. The newest commit may then be lost.
    pub(super) has_gap: bool,
}

impl Meta {
    /// The end of the last page.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// If a commit runs meanwhile, only [`Self::needed_bytes`] may be used.
    pub(crate) fn read(file: &File) -> io::Result<Self> {
        let first = read_meta(file, 0, 0)?;
        let page_bytes = u64::from(u32_at(&first, PAGE_BYTES_AT));
        let is_size = page_bytes.is_power_of_two() && (512..=32_768).contains(&page_bytes);
        require(is_size, 0, "has no valid page size")?;
        let second = read_meta(file, 1, page_bytes)?;
        let is_same = u64::from(u32_at(&second, PAGE_BYTES_AT)) == page_bytes;
        require(is_same, 1, "has another page size")?;
        let (even, odd) = (u64_at(&first, COMMIT_AT), u64_at(&second, COMMIT_AT));
        let (number, newer) = if even < odd { (1, second) } else { (0, first) };
        // A transaction finds its meta page by this rule.
        require(even.max(odd) % META_PAGES == number, number, "has the other page's commit")?;
        let pages = u64_at(&newer, LAST_PAGE_AT).saturating_add(1);
        let file_pages = file.metadata()?.len() / page_bytes;
        let is_near = (META_PAGES..=file_pages + UNWRITTEN_PAGES_MAX).contains(&pages);
        require(is_near, number, "counts other pages than the file has")?;
        Ok(Self {
            page_bytes,
            pages,
            file_pages,
            free: Tree::decode(number, &newer[FREE_TREE_AT..TABLES_TREE_AT], INTEGER_KEYS)?,
            tables: Tree::decode(number, &newer[TABLES_TREE_AT..LAST_PAGE_AT], 0)?,
            has_gap: even.abs_diff(odd) != 1 && (even, odd) != (0, 0),
        })
    }
}

fn read_meta(file: &File, number: u64, offset: u64) -> io::Result<[u8; META_BYTES]> {
    let mut bytes = [0; META_BYTES];
    file.read_exact_at(&mut bytes, offset)?;
    let is_meta = u16_at(&bytes, KIND_AT) & META != 0
        && u32_at(&bytes, MAGIC_AT) == MAGIC
        && u32_at(&bytes, VERSION_AT) == 1;
    require(is_meta, number, "is not a meta page of LMDB")?;
    Ok(bytes)
}

/// LMDB's record of one B-tree.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tree {
    pub root: u64,
    /// 0 if it is empty.
    pub depth: u16,
    pub counts: Counts,
}

/// A tree's pages of each kind, and its rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub branches: u64,
    pub leaves: u64,
    pub overflows: u64,
    pub rows: u64,
}

impl Tree {
    /// The record must have these `flags`.
    pub fn decode(page: u64, record: &[u8], flags: u16) -> io::Result<Self> {
        let is_tree = record.len() == TREE_BYTES && u16_at(record, 4) == flags;
        require(is_tree, page, "has a table of an unknown kind")?;
        let depth = u16_at(record, 6);
        let [branches, leaves, overflows, rows, root] =
            [8, 16, 24, 32, 40].map(|at| u64_at(record, at));
        let is_depth = depth <= DEPTH_MAX && (depth == 0) == (root == NO_ROOT);
        require(is_depth, page, "has a table of an impossible depth")?;
        Ok(Self { root, depth, counts: Counts { branches, leaves, overflows, rows } })
    }
}

/// A whole page, and where it was read.
#[derive(Clone, Copy)]
pub(super) struct Page<'a> {
    pub number: u64,
    pub bytes: &'a [u8],
}

/// A key, with a child's page or a [`Value`].
pub(super) struct Node<'a, V> {
    pub key: &'a [u8],
    pub value: V,
    /// Where it begins in its page, and the bytes that it takes there, without padding.
    at: usize,
    bytes: usize,
}

/// Whether two nodes of a page share a byte.
pub(super) fn overlap<V>(nodes: &[Node<'_, V>]) -> bool {
    let mut places = Vec::from_iter(nodes.iter().map(|node| (node.at, node.bytes)));
    places.sort_unstable();
    places.windows(2).any(|pair| pair[0].0 + pair[0].1 > pair[1].0)
}

/// A leaf's value for a key.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Inline(&'a [u8]),
    Overflow { first: u64, bytes: usize },
    Table(&'a [u8]),
}

impl<'a> Page<'a> {
    /// Never empty.
    pub fn branch_nodes(self) -> io::Result<Vec<Node<'a, u64>>> {
        self.nodes(BRANCH, |low, high, _| Some((u64::from(low) | (u64::from(high) << 32), 0)))
    }

    /// Never empty.
    pub fn leaf_nodes(self) -> io::Result<Vec<Node<'a, Value<'a>>>> {
        self.nodes(LEAF, |length, flags, rest| {
            let bytes = length as usize;
            match flags {
                0 => Some((Value::Inline(rest.get(..bytes)?), bytes)),
                BIG_DATA => Some((Value::Overflow { first: u64_at(rest.get(..8)?, 0), bytes }, 8)),
                SUB_DATA => Some((Value::Table(rest.get(..bytes)?), bytes)),
                _ => None,
            }
        })
    }

    /// LMDB leaves no gap between nodes.
    pub fn is_filled_by<V>(self, nodes: &[Node<'_, V>]) -> bool {
        let used: usize = nodes.iter().map(|node| node.bytes.next_multiple_of(2)).sum();
        usize::from(u16_at(self.bytes, UPPER_AT)) + used == self.bytes.len()
    }

    /// The pages of the large value that begins here. One that was overwritten may have more than it needs.
    pub fn overflow_pages(self, value_bytes: usize) -> io::Result<u64> {
        self.check_header(OVERFLOW)?;
        let pages = u64::from(u32_at(self.bytes, OVERFLOW_PAGES_AT));
        let needed = (HEADER_BYTES + value_bytes).div_ceil(self.bytes.len()) as u64;
        require(needed <= pages, self.number, "is too short for its value")?;
        Ok(pages)
    }

    fn check_header(self, kind: u16) -> io::Result<()> {
        require(u64_at(self.bytes, 0) == self.number, self.number, "has another number")?;
        require(u16_at(self.bytes, KIND_AT) == kind, self.number, "is of the wrong kind")
    }

    /// `decode` gets a node's first two fields and all bytes behind its key. It also returns how many of those it took.
    fn nodes<V>(
        self,
        kind: u16,
        decode: impl Fn(u32, u16, &'a [u8]) -> Option<(V, usize)>,
    ) -> io::Result<Vec<Node<'a, V>>> {
        self.check_header(kind)?;
        let page: &'a [u8] = self.bytes;
        let [lower, upper] = [LOWER_AT, UPPER_AT].map(|at| usize::from(u16_at(page, at)));
        let are_bounds = HEADER_BYTES < lower && lower <= upper && upper <= page.len();
        let are_even = lower.is_multiple_of(2) && upper.is_multiple_of(2);
        require(are_bounds && are_even, self.number, "has impossible bounds")?;
        let node = |slot: usize| -> Option<Node<'a, V>> {
            let at = usize::from(u16_at(page, slot));
            let (header, rest) = page.get(at..)?.split_at_checked(NODE_BYTES)?;
            let (key, rest) = rest.split_at_checked(usize::from(u16_at(header, 6)))?;
            let (value, value_bytes) = decode(u32_at(header, 0), u16_at(header, 4), rest)?;
            let bytes = NODE_BYTES + key.len() + value_bytes;
            (at >= upper && at.is_multiple_of(2)).then_some(Node { key, value, at, bytes })
        };
        let nodes: Option<Vec<_>> = (HEADER_BYTES..lower).step_by(2).map(node).collect();
        nodes.ok_or_else(|| broken(self.number, "has a row with an impossible place or kind"))
    }
}

pub(super) fn require(holds: bool, page: u64, otherwise: &str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(broken(page, otherwise)) }
}

pub(super) fn broken(page: u64, what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("page {page} {what}"))
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_ne_bytes(field(bytes, at))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes(field(bytes, at))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(field(bytes, at))
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the caller has checked the length")
}
