//! Bolt: writes a bbolt database once, from sorted pairs.
//!
//! ```text
//! page 0, 1: meta   2: no free pages   3 …: leaves and branches of each bucket   the last: the buckets' names
//! ```
//!
//! Numbers are little-endian, as on the machines that etcd supports.
//! Source: go.etcd.io/bbolt, `page.go`, `db.go`, `bucket.go`.

use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::Path;

use super::scratch::Scratch;

const PAGE_BYTES: usize = 4_096;
/// Of a page, and of each of its elements.
const HEAD_BYTES: usize = 16;
/// Elements of one page: their number has 16 bits.
const ELEMENTS_MAX: usize = 0xFFFF;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREELIST: u16 = 0x10;
/// Of an element that is a bucket.
const IS_BUCKET: u32 = 1;

/// A key and its value.
pub(super) type Pair = (Vec<u8>, Vec<u8>);

/// A database that is being written.
pub(super) struct Database {
    file: BufWriter<Scratch>,
    next_page: u64,
    buckets: Vec<Pair>,
}

/// What is to become one page.
#[derive(Default)]
struct Page {
    elements: Vec<Element>,
    bytes: usize,
}

struct Element {
    /// Of a leaf its flags, of a branch the page that it leads to.
    says: u64,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Page {
    fn has_room_for(&self, pair: usize) -> bool {
        let bytes = HEAD_BYTES + self.bytes + HEAD_BYTES + pair;
        self.elements.is_empty() || bytes <= PAGE_BYTES && self.elements.len() < ELEMENTS_MAX
    }

    fn push(&mut self, element: Element) {
        self.bytes += HEAD_BYTES + element.key.len() + element.value.len();
        self.elements.push(element);
    }
}

impl Database {
    /// An empty one, in a file without a name.
    pub fn new(folder: &Path) -> io::Result<Self> {
        let mut file = BufWriter::with_capacity(64 * PAGE_BYTES, Scratch::new(folder)?);
        // The first three pages are written in the end.
        file.seek(SeekFrom::Start(3 * PAGE_BYTES as u64))?;
        Ok(Self { file, next_page: 3, buckets: Vec::new() })
    }

    /// Writes a bucket. Its pairs must ascend by key, and the buckets by name, but for the last.
    pub fn bucket(
        &mut self,
        name: &str,
        pairs: impl Iterator<Item = io::Result<Pair>>,
    ) -> io::Result<()> {
        let root = self.tree(pairs, 0)?;
        let value = [root.to_le_bytes(), 0u64.to_le_bytes()].concat();
        self.buckets.push((name.as_bytes().to_vec(), value));
        Ok(())
    }

    /// Writes the buckets' names and what leads to them.
    pub fn finish(mut self) -> io::Result<Scratch> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort();
        let root = self.tree(buckets.into_iter().map(Ok), IS_BUCKET)?;
        let end = self.next_page;
        let mut file = self.file;
        file.seek(SeekFrom::Start(0))?;
        for transaction in 0..2 {
            file.write_all(&meta(transaction, root, end))?;
        }
        file.write_all(&page(2, FREELIST, 0, 0, &[]))?;
        file.into_inner().map_err(|error| error.into_error())
    }

    /// Writes leaves, then branches until one page leads to all of them; returns that one.
    fn tree(
        &mut self,
        pairs: impl Iterator<Item = io::Result<Pair>>,
        flags: u32,
    ) -> io::Result<u64> {
        let (mut leaf, mut pages) = (Page::default(), Vec::new());
        for pair in pairs {
            let (key, value) = pair?;
            if !leaf.has_room_for(key.len() + value.len()) {
                pages.push(self.write(std::mem::take(&mut leaf), LEAF)?);
            }
            leaf.push(Element { says: flags.into(), key, value });
        }
        pages.push(self.write(leaf, LEAF)?);
        while pages.len() > 1 {
            let (mut branch, mut above) = (Page::default(), Vec::new());
            let count = pages.len();
            for (at, (key, page)) in pages.into_iter().enumerate() {
                // bbolt panics on a branch with one child. The last child rather makes its page overflow.
                if !branch.has_room_for(key.len()) && branch.elements.len() > 1 && at + 1 < count {
                    above.push(self.write(std::mem::take(&mut branch), BRANCH)?);
                }
                branch.push(Element { says: page, key, value: Vec::new() });
            }
            above.push(self.write(branch, BRANCH)?);
            pages = above;
        }
        Ok(pages[0].1)
    }

    /// Returns the page's first key and its number.
    fn write(&mut self, contents: Page, kind: u16) -> io::Result<(Vec<u8>, u64)> {
        let number = self.next_page;
        let mut place = HEAD_BYTES * contents.elements.len();
        let (mut heads, mut data) = (Vec::new(), Vec::new());
        for (at, Element { says, key, value }) in contents.elements.iter().enumerate() {
            // Counted from the element itself.
            let position = (place - HEAD_BYTES * at) as u32;
            let lengths = [key.len() as u32, value.len() as u32];
            if kind == LEAF {
                let words = [*says as u32, position, lengths[0], lengths[1]];
                heads.extend(words.iter().flat_map(|word| word.to_le_bytes()));
            } else {
                heads.extend([position, lengths[0]].iter().flat_map(|word| word.to_le_bytes()));
                heads.extend(says.to_le_bytes());
            }
            data.extend_from_slice(key);
            data.extend_from_slice(value);
            place += key.len() + value.len();
        }
        heads.extend(data);
        let pages = (HEAD_BYTES + heads.len()).div_ceil(PAGE_BYTES).max(1);
        let count = contents.elements.len() as u16;
        self.file.write_all(&page(number, kind, count, pages as u32 - 1, &heads))?;
        self.next_page += pages as u64;
        let first = contents.elements.into_iter().next().map(|element| element.key);
        Ok((first.unwrap_or_default(), number))
    }
}

/// A page with those that it overflows into.
fn page(number: u64, kind: u16, count: u16, overflow: u32, rest: &[u8]) -> Vec<u8> {
    let mut page = number.to_le_bytes().to_vec();
    page.extend(kind.to_le_bytes());
    page.extend(count.to_le_bytes());
    page.extend(overflow.to_le_bytes());
    page.extend_from_slice(rest);
    page.resize(PAGE_BYTES * (1 + overflow as usize), 0);
    page
}

fn meta(transaction: u64, root: u64, end: u64) -> Vec<u8> {
    let words = [MAGIC, VERSION, PAGE_BYTES as u32, 0];
    let mut meta: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let numbers = [root, 0, 2, end, transaction];
    meta.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    // FNV-1a.
    let sum = meta.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    meta.extend(sum.to_le_bytes());
    page(transaction, META, 0, 0, &meta)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    /// The pairs below a page, read as bbolt does.
    fn read(file: &[u8], number: u64, into: &mut Vec<Pair>) {
        let page = &file[number as usize * PAGE_BYTES..];
        let word = |at: usize| u32::from_le_bytes(page[at..at + 4].try_into().unwrap()) as usize;
        assert_eq!(u64::from_le_bytes(page[..8].try_into().unwrap()), number);
        let (kind, count) = (word(8) & 0xFFFF, word(8) >> 16);
        assert!(kind != usize::from(BRANCH) || count > 1, "page {number} has one child");
        for at in (1..=count).map(|element| element * HEAD_BYTES) {
            if kind == usize::from(BRANCH) {
                let child = u64::from_le_bytes(page[at + 8..at + 16].try_into().unwrap());
                read(file, child, into);
            } else {
                let (key, value) = (at + word(at + 4), word(at + 8));
                let end = key + value + word(at + 12);
                into.push((page[key..key + value].to_vec(), page[key + value..end].to_vec()));
            }
        }
    }

    #[test]
    fn a_database_holds_what_was_written() {
        let pairs: Vec<Pair> = (0..5_000u32)
            .map(|n| (n.to_be_bytes().to_vec(), vec![n as u8; n as usize % 97 * 100]))
            .collect();
        let mut database = Database::new(&std::env::temp_dir()).unwrap();
        database.bucket("many", pairs.iter().cloned().map(Ok)).unwrap();
        database.bucket("empty", std::iter::empty()).unwrap();
        let (mut file, mut bytes) = (database.finish().unwrap(), Vec::new());
        file.seek(SeekFrom::Start(0)).unwrap();
        file.file().as_ref().read_to_end(&mut bytes).unwrap();
        assert_eq!(bytes.len() % PAGE_BYTES, 0);
        let root = u64::from_le_bytes(bytes[32..40].try_into().unwrap());
        let mut buckets = Vec::new();
        read(&bytes, root, &mut buckets);
        let names: Vec<_> =
            buckets.iter().map(|(name, _)| name.escape_ascii().to_string()).collect();
        assert_eq!(names, ["empty", "many"]);
        let page_of = |value: &[u8]| u64::from_le_bytes(value[..8].try_into().unwrap());
        let mut found = Vec::new();
        read(&bytes, page_of(&buckets[0].1), &mut found);
        assert!(found.is_empty());
        read(&bytes, page_of(&buckets[1].1), &mut found);
        assert!(found == pairs, "{} of {} pairs", found.len(), pairs.len());
    }

    /// Goal: every branch has two children or more. Method: long keys, so that few sizes pass the ends of three levels.
    #[test]
    fn no_size_leaves_a_branch_with_one_child() {
        for count in 0..130u32 {
            let pair = |n: u32| ([&n.to_be_bytes()[..], &[0; 900]].concat(), vec![0; 2_000]);
            let mut database = Database::new(&std::env::temp_dir()).unwrap();
            let root = database.tree((0..count).map(pair).map(Ok), 0).unwrap();
            let (mut file, mut bytes) = (database.finish().unwrap(), Vec::new());
            file.seek(SeekFrom::Start(0)).unwrap();
            file.file().as_ref().read_to_end(&mut bytes).unwrap();
            let mut found = Vec::new();
            read(&bytes, root, &mut found);
            assert_eq!(found.len(), count as usize);
        }
    }
}
