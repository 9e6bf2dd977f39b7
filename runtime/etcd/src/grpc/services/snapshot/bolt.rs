//! Bolt: lays out a bbolt database, so that it can be sent before its values are read.
//!
//! ```text
//! page 0, 1: meta   2: no free pages   3 …: the large bucket's leaves   its branches, other buckets, the buckets' names
//! ```
//!
//! Numbers are little-endian, as on the machines that etcd supports.
//! Source: go.etcd.io/bbolt, `page.go`, `db.go`, `bucket.go`.

const PAGE_BYTES: usize = 4_096;
/// Of a page, and of each of its elements.
const HEAD_BYTES: usize = 16;
/// A leaf overflows into further pages up to this size. Single pages would be half empty with values of 2 KiB.
const LEAF_BYTES: usize = 32 << 10;
// The number of a page's elements has 16 bits.
const _: () = assert!(LEAF_BYTES / HEAD_BYTES < 0xFFFF);
/// Behind the two meta pages and the free list.
const FIRST_PAGE: u64 = 3;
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

/// A leaf whose pairs are not there yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Leaf {
    number: u64,
    /// How many pairs it has.
    pub pairs: usize,
    /// Of those and their elements.
    bytes: usize,
}

impl Leaf {
    fn pages(&self) -> u64 {
        (HEAD_BYTES + self.bytes).div_ceil(PAGE_BYTES) as u64
    }

    /// Its pages. The pairs must have the sizes that it was planned for.
    pub fn filled(&self, pairs: impl Iterator<Item = Pair>) -> Vec<u8> {
        let contents = Page::of(pairs, 0);
        assert_eq!((contents.elements.len(), contents.bytes), (self.pairs, self.bytes));
        contents.encode(self.number, LEAF)
    }
}

/// Cuts pairs of these sizes into leaves, from page `number` on. No pairs make one empty leaf.
fn cut(mut number: u64, sizes: impl Iterator<Item = usize>) -> Vec<Leaf> {
    let mut leaves = Vec::new();
    let mut leaf = Leaf { number, pairs: 0, bytes: 0 };
    for size in sizes {
        if leaf.pairs > 0 && HEAD_BYTES + leaf.bytes + HEAD_BYTES + size > LEAF_BYTES {
            number += leaf.pages();
            leaves.push(std::mem::replace(&mut leaf, Leaf { number, pairs: 0, bytes: 0 }));
        }
        leaf.pairs += 1;
        leaf.bytes += HEAD_BYTES + size;
    }
    leaves.push(leaf);
    leaves
}

/// A database without the leaves of its large bucket.
struct Database {
    /// The pages behind those leaves.
    tail: Vec<u8>,
    next_page: u64,
    buckets: Vec<Pair>,
}

/// The three parts of a file, in their order.
pub(super) struct Layout {
    pub head: Vec<u8>,
    pub leaves: Vec<Leaf>,
    pub tail: Vec<u8>,
    /// Of the whole file.
    pub bytes: u64,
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
    fn of(pairs: impl Iterator<Item = Pair>, flags: u32) -> Self {
        let mut leaf = Self::default();
        pairs.for_each(|(key, value)| leaf.push(Element { says: flags.into(), key, value }));
        leaf
    }

    fn push(&mut self, element: Element) {
        self.bytes += HEAD_BYTES + element.key.len() + element.value.len();
        self.elements.push(element);
    }

    fn encode(&self, number: u64, kind: u16) -> Vec<u8> {
        let mut place = HEAD_BYTES * self.elements.len();
        let mut body = Vec::with_capacity(self.bytes);
        for (at, Element { says, key, value }) in self.elements.iter().enumerate() {
            // Counted from the element itself.
            let position = (place - HEAD_BYTES * at) as u32;
            let lengths = [key.len() as u32, value.len() as u32];
            if kind == LEAF {
                let words = [*says as u32, position, lengths[0], lengths[1]];
                body.extend(words.iter().flat_map(|word| word.to_le_bytes()));
            } else {
                body.extend([position, lengths[0]].iter().flat_map(|word| word.to_le_bytes()));
                body.extend(says.to_le_bytes());
            }
            place += key.len() + value.len();
        }
        for Element { key, value, .. } in &self.elements {
            body.extend_from_slice(key);
            body.extend_from_slice(value);
        }
        let pages = (HEAD_BYTES + body.len()).div_ceil(PAGE_BYTES);
        page(number, kind, self.elements.len() as u16, pages as u32 - 1, &body)
    }
}

/// Lays a database out. Its bucket `large` has pairs of these `sizes`, and `key_at` gives the key of each. Pairs must ascend by key.
pub(super) fn lay_out(
    large: &str,
    sizes: impl Iterator<Item = usize>,
    key_at: impl Fn(usize) -> Vec<u8>,
    others: Vec<(&str, Vec<Pair>)>,
) -> Layout {
    let leaves = cut(FIRST_PAGE, sizes);
    let next_page = FIRST_PAGE + leaves.iter().map(Leaf::pages).sum::<u64>();
    let mut database = Database { tail: Vec::new(), next_page, buckets: Vec::new() };
    let mut pairs_before = 0;
    let children = leaves.iter().map(|leaf| {
        let key = if leaf.pairs > 0 { key_at(pairs_before) } else { Vec::new() };
        pairs_before += leaf.pairs;
        (key, leaf.number)
    });
    let root = database.branches(children.collect());
    database.name(large, root);
    for (name, pairs) in others {
        let root = database.tree(pairs, 0);
        database.name(name, root);
    }
    let mut buckets = std::mem::take(&mut database.buckets);
    buckets.sort();
    let root = database.tree(buckets, IS_BUCKET);
    let Database { tail, next_page: end, .. } = database;
    let head = [meta(0, root, end), meta(1, root, end), page(2, FREELIST, 0, 0, &[])].concat();
    Layout { head, leaves, tail, bytes: end * PAGE_BYTES as u64 }
}

impl Database {
    fn name(&mut self, bucket: &str, root: u64) {
        let value = [root.to_le_bytes(), 0u64.to_le_bytes()].concat();
        self.buckets.push((bucket.as_bytes().to_vec(), value));
    }

    /// Writes leaves and branches, and returns the page that leads to all of them.
    fn tree(&mut self, pairs: Vec<Pair>, flags: u32) -> u64 {
        let leaves = cut(self.next_page, pairs.iter().map(|(key, value)| key.len() + value.len()));
        let mut pairs = pairs.into_iter();
        let write =
            |leaf: &Leaf| self.write(Page::of(pairs.by_ref().take(leaf.pairs), flags), LEAF);
        let children = leaves.iter().map(write).collect();
        self.branches(children)
    }

    /// Writes branches over pages and their first keys, until one page leads to all of them; returns that one.
    fn branches(&mut self, mut pages: Vec<(Vec<u8>, u64)>) -> u64 {
        while pages.len() > 1 {
            let (mut branch, mut above) = (Page::default(), Vec::new());
            let count = pages.len();
            for (at, (key, page)) in pages.into_iter().enumerate() {
                let is_full = HEAD_BYTES + branch.bytes + HEAD_BYTES + key.len() > PAGE_BYTES;
                // bbolt panics on a branch with one child. The last child rather makes its page overflow.
                if is_full && branch.elements.len() > 1 && at + 1 < count {
                    above.push(self.write(std::mem::take(&mut branch), BRANCH));
                }
                branch.push(Element { says: page, key, value: Vec::new() });
            }
            above.push(self.write(branch, BRANCH));
            pages = above;
        }
        pages[0].1
    }

    /// Returns the page's first key and its number.
    fn write(&mut self, contents: Page, kind: u16) -> (Vec<u8>, u64) {
        let number = self.next_page;
        let pages = contents.encode(number, kind);
        self.next_page += (pages.len() / PAGE_BYTES) as u64;
        self.tail.extend(pages);
        let first = contents.elements.into_iter().next().map(|element| element.key);
        (first.unwrap_or_default(), number)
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

    /// Writes a whole file, and reads its buckets back.
    fn round_trip(large: &[Pair], others: Vec<(&str, Vec<Pair>)>) -> Vec<(String, Vec<Pair>)> {
        let sizes = large.iter().map(|(key, value)| key.len() + value.len());
        let layout = lay_out("large", sizes, |at| large[at].0.clone(), others);
        let (mut file, mut pairs) = (layout.head, large.iter().cloned());
        for leaf in layout.leaves {
            file.extend(leaf.filled(pairs.by_ref().take(leaf.pairs)));
        }
        file.extend(layout.tail);
        assert_eq!(file.len() as u64, layout.bytes);
        let below = |number: &[u8]| {
            let mut found = Vec::new();
            read(&file, u64::from_le_bytes(number[..8].try_into().unwrap()), &mut found);
            found
        };
        let buckets = below(&file[32..]).into_iter();
        buckets.map(|(name, root)| (name.escape_ascii().to_string(), below(&root))).collect()
    }

    #[test]
    fn a_database_holds_what_was_written() {
        let pairs: Vec<Pair> = (0..5_000u32)
            .map(|n| (n.to_be_bytes().to_vec(), vec![n as u8; n as usize % 97 * 400]))
            .collect();
        let found = round_trip(&pairs, vec![("many", pairs.clone()), ("empty", Vec::new())]);
        let names: Vec<_> = found.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["empty", "large", "many"]);
        assert!(found[0].1.is_empty() && found[1].1 == pairs && found[2].1 == pairs);
    }

    /// Goal: every branch has two children or more. Method: long keys, so that few sizes pass the ends of three levels.
    #[test]
    fn no_size_leaves_a_branch_with_one_child() {
        for count in 0..130u32 {
            let pair =
                |n: u32| ([&n.to_be_bytes()[..], &[0; 900]].concat(), vec![0; LEAF_BYTES / 2]);
            let found = round_trip(&Vec::from_iter((0..count).map(pair)), Vec::new());
            assert_eq!(found[0].1.len(), count as usize);
        }
    }
}
