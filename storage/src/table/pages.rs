//! Pages: a check of an LMDB file's structure. LMDB trusts its pages, and a bad one can end the process.
//!
//! ```text
//! both meta pages → the list of tables → each table, level by level in file order → the free list
//! ```
//!
//! Promise: it maps and writes nothing, and ends on any bytes. It needs a bit for each page, and a bounded queue for each level.
//! Not here: keys and values, which have checksums. A page that is neither used nor free does no harm, and passes.

mod layout;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;

use rustix::io::Errno;

pub(crate) use self::layout::Meta;
use self::layout::{Counts, HEADER_BYTES, META_PAGES, Node, Page, Tree, Value, require};

/// Of the pages that wait to be read. A larger table takes several passes over the file.
const QUEUE_BYTES_MAX: usize = 128 << 20;
/// Pages of one read.
const READ_PAGES_MAX: u64 = 256;
/// Up to this distance, reading the pages in between is cheaper than another read.
const GAP_PAGES_MAX: u64 = 16;

/// The damage to the pages of a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
#[non_exhaustive]
pub struct PageDamage {
    /// The file, the place and the rule.
    pub what: String,
    /// Whether LMDB may crash on it, or overwrite sound rows. Otherwise rows are only hidden, stale or out of order.
    pub is_fatal: bool,
    /// Whether every table is sound, so that only a write can meet it.
    pub is_in_free_list: bool,
}

/// Marks the error of a [`walk`] that has found all tables sound.
#[derive(Debug, thiserror::Error)]
#[error("in its free list, {0}")]
struct InFreeList(io::Error);

/// Checks a file that nobody writes. A missing or empty one passes: LMDB takes it for new.
pub(crate) fn check_file(path: &Path, tables: &[&str]) -> io::Result<Option<PageDamage>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    if file.metadata()?.len() == 0 {
        return Ok(None);
    }
    verdict(path, Meta::read(&file).and_then(|meta| walk(&file, &meta, tables, &|| false)))
}

/// Tells the damage that a [`walk`] has met from a failure to check.
pub(crate) fn verdict(
    path: &Path,
    walked: io::Result<Option<String>>,
) -> io::Result<Option<PageDamage>> {
    let cause = walked.as_ref().err().and_then(io::Error::get_ref);
    let is_in_free_list = cause.is_some_and(|cause| cause.is::<InFreeList>());
    let (what, is_fatal) = match walked {
        Ok(None) => return Ok(None),
        Ok(Some(flaw)) => (flaw, false),
        Err(error) => match error.kind() {
            ErrorKind::InvalidData => (error.to_string(), true),
            ErrorKind::UnexpectedEof => ("it was cut short".to_owned(), true),
            _ if Errno::from_io_error(&error) == Some(Errno::IO) => (error.to_string(), true),
            _ => return Err(error),
        },
    };
    Ok(Some(PageDamage {
        what: format!("{} is damaged: {what}", path.display()),
        is_fatal,
        is_in_free_list,
    }))
}

/// Visits every page that `meta` leads to. Fatal damage is an error; the first other flaw is returned.
pub(crate) fn walk(
    file: &File,
    meta: &Meta,
    expected: &[&str],
    is_cancelled: &dyn Fn() -> bool,
) -> io::Result<Option<String>> {
    let mut walk = Walk {
        file,
        meta,
        is_cancelled,
        claimed: vec![0; meta.pages.div_ceil(64) as usize],
        has_double_claim: false,
        content: Content::Tables,
        counts: Counts::default(),
        overflows: Vec::new(),
        tables: Vec::new(),
        flaw: meta.has_gap.then(|| "its meta pages are not of successive commits".to_owned()),
    };
    walk.tree(meta.tables, Content::Tables)?;
    let tables = std::mem::take(&mut walk.tables);
    // An earlier release has fewer tables, and a later one may have more. Both at once is a changed name.
    let lacks_one = expected.iter().any(|name| tables.iter().all(|(found, _)| found != name));
    let has_other = tables.iter().any(|(name, _)| !expected.contains(&name.as_str()));
    require(!(lacks_one && has_other), meta.tables.root, "has an unknown table")?;
    for (_, tree) in tables {
        walk.tree(tree, Content::Rows)?;
    }
    let walked = walk.tree(meta.free, Content::FreePages);
    // A page that is both used and free may be the only sign of a stale table.
    let are_tables_sound = walk.flaw.is_none() && !walk.has_double_claim;
    match walked {
        Ok(()) => Ok(walk.flaw),
        Err(error) if are_tables_sound && error.kind() == ErrorKind::InvalidData => {
            Err(io::Error::new(ErrorKind::InvalidData, InFreeList(error)))
        }
        Err(error) => Err(error),
    }
}

/// The content of a tree's leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Tables,
    Rows,
    FreePages,
}

/// The keys that a page's parents allow it, half-open.
#[derive(Default)]
struct Bounds {
    from: Option<Rc<[u8]>>,
    to: Option<Rc<[u8]>>,
}

struct Walk<'a> {
    file: &'a File,
    meta: &'a Meta,
    is_cancelled: &'a dyn Fn() -> bool,
    /// A bit for each page that is known to be used or free.
    claimed: Vec<u64>,
    has_double_claim: bool,
    /// Of the present tree, as are the next two.
    content: Content,
    counts: Counts,
    /// The first page and the length of each large value that is not checked yet.
    overflows: Vec<(u64, usize)>,
    tables: Vec<(String, Tree)>,
    flaw: Option<String>,
}

impl Walk<'_> {
    fn tree(&mut self, tree: Tree, content: Content) -> io::Result<()> {
        self.content = content;
        self.counts = Counts::default();
        if tree.depth > 0 {
            self.claim(tree.root)?;
            self.level(vec![(tree.root, Bounds::default())], tree.depth)?;
            self.check_overflows()?;
        }
        self.note(self.counts == tree.counts, tree.root, "leads to other counts than its table has")
    }

    /// Checks pages of one `height`, where leaves have 1, and everything below them.
    fn level(&mut self, pages: Vec<(u64, Bounds)>, height: u16) -> io::Result<()> {
        if height == 1 {
            return self.read_each(pages, &mut |walk, page, bounds| walk.leaf(page, bounds));
        }
        let mut children = Vec::new();
        let mut queued_bytes = 0;
        self.read_each(pages, &mut |walk, page, bounds| {
            let more = walk.branch(page, bounds)?;
            queued_bytes += page.bytes.len() + size_of_val(more.as_slice());
            children.extend(more);
            if queued_bytes >= QUEUE_BYTES_MAX {
                queued_bytes = 0;
                walk.level(std::mem::take(&mut children), height - 1)?;
            }
            Ok(())
        })?;
        self.level(children, height - 1)
    }

    /// Returns the page's children.
    fn branch(&mut self, page: Page<'_>, bounds: &Bounds) -> io::Result<Vec<(u64, Bounds)>> {
        let nodes = page.branch_nodes()?;
        // LMDB asserts this of every tree but the free list.
        let has_enough = nodes.len() > 1 || self.content == Content::FreePages;
        require(has_enough, page.number, "has only one child")?;
        require(page.is_filled_by(&nodes), page.number, "has hidden or overlapping keys")?;
        // The first key of a branch is never compared.
        self.check_order(page.number, &nodes[1..], bounds)?;
        self.counts.branches += 1;
        let mut children = Vec::with_capacity(nodes.len());
        let mut from = bounds.from.clone();
        for (at, node) in nodes.iter().enumerate() {
            self.claim(node.value)?;
            let next = nodes.get(at + 1).map(|next| Rc::<[u8]>::from(next.key));
            let to = next.or_else(|| bounds.to.clone());
            children.push((node.value, Bounds { from, to: to.clone() }));
            from = to;
        }
        Ok(children)
    }

    fn leaf(&mut self, page: Page<'_>, bounds: &Bounds) -> io::Result<()> {
        let nodes = page.leaf_nodes()?;
        if !page.is_filled_by(&nodes) {
            // LMDB moves rows by their lengths when it deletes one, so a row that is too long spoils the others. A gap does not.
            require(!layout::overlap(&nodes), page.number, "has overlapping rows")?;
            self.note(false, page.number, "has hidden or shortened rows")?;
        }
        self.check_order(page.number, &nodes, bounds)?;
        self.counts.leaves += 1;
        self.counts.rows += nodes.len() as u64;
        for node in nodes {
            match (self.content, node.value) {
                (Content::Rows, Value::Inline(_)) => {}
                (Content::FreePages, Value::Inline(list)) => self.claim_free(page.number, list)?,
                (Content::Rows | Content::FreePages, Value::Overflow { first, bytes }) => {
                    self.claim(first)?;
                    self.overflows.push((first, bytes));
                }
                (Content::Tables, Value::Table(record)) => {
                    let name = String::from_utf8_lossy(node.key).into_owned();
                    self.tables.push((name, Tree::decode(page.number, record, 0)?));
                }
                _ => return Err(layout::broken(page.number, "has a row of another tree")),
            }
        }
        if size_of_val(self.overflows.as_slice()) >= QUEUE_BYTES_MAX {
            self.check_overflows()?;
        }
        Ok(())
    }

    fn check_order<V>(
        &mut self,
        page: u64,
        nodes: &[Node<'_, V>],
        bounds: &Bounds,
    ) -> io::Result<()> {
        let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { return Ok(()) };
        // The free list's keys are numbers in the machine's byte order.
        let are_numbers = self.content == Content::FreePages;
        let are_whole = !are_numbers || nodes.iter().all(|node| node.key.len() == 8);
        require(are_whole, page, "has a key that is no number")?;
        let is_less = |left: &[u8], right: &[u8]| match are_numbers {
            true => layout::u64_at(left, 0) < layout::u64_at(right, 0),
            false => left < right,
        };
        let is_ordered = nodes.windows(2).all(|pair| is_less(pair[0].key, pair[1].key))
            && bounds.from.as_deref().is_none_or(|from| !is_less(first.key, from))
            && bounds.to.as_deref().is_none_or(|to| is_less(last.key, to));
        self.note(is_ordered, page, "has keys out of order")
    }

    fn check_overflows(&mut self) -> io::Result<()> {
        let overflows = std::mem::take(&mut self.overflows);
        self.read_each(overflows, &mut |walk, page, bytes| walk.overflow(page, *bytes))
    }

    /// Checks the first page of a large value. The others have no header.
    fn overflow(&mut self, page: Page<'_>, value_bytes: usize) -> io::Result<()> {
        let pages = page.overflow_pages(value_bytes)?;
        let end = page.number + pages;
        require(end <= self.meta.file_pages, page.number, "has a value that was cut short")?;
        (page.number + 1..end).try_for_each(|number| self.claim(number))?;
        self.counts.overflows += pages;
        if self.content == Content::FreePages {
            let mut list = vec![0; value_bytes];
            let offset = page.number * self.meta.page_bytes + HEADER_BYTES as u64;
            self.file.read_exact_at(&mut list, offset)?;
            self.claim_free(page.number, &list)?;
        }
        Ok(())
    }

    /// A list is a count and that many pages. It may have room for more.
    fn claim_free(&mut self, page: u64, list: &[u8]) -> io::Result<()> {
        let mut numbers = list.as_chunks::<8>().0.iter().map(|bytes| u64::from_ne_bytes(*bytes));
        let count = numbers.next().unwrap_or(u64::MAX);
        require(count <= numbers.len() as u64, page, "has a short list of free pages")?;
        numbers.take(count as usize).try_for_each(|number| self.claim(number))
    }

    /// Each page is claimed before it is read, so no walk runs in a circle.
    fn claim(&mut self, page: u64) -> io::Result<()> {
        require((META_PAGES..self.meta.pages).contains(&page), page, "is out of range")?;
        let word = &mut self.claimed[(page / 64) as usize];
        let bit = 1u64 << (page % 64);
        self.has_double_claim |= *word & bit != 0;
        require(*word & bit == 0, page, "is used twice, or both used and free")?;
        *word |= bit;
        Ok(())
    }

    /// A rule that LMDB survives without, except in its own two trees.
    fn note(&mut self, holds: bool, page: u64, otherwise: &str) -> io::Result<()> {
        if self.content != Content::Rows {
            return require(holds, page, otherwise);
        }
        if !holds && self.flaw.is_none() {
            self.flaw = Some(layout::broken(page, otherwise).to_string());
        }
        Ok(())
    }

    /// Visits claimed pages in file order, with one read for those that are close together.
    fn read_each<T>(
        &mut self,
        mut pages: Vec<(u64, T)>,
        visit: &mut impl FnMut(&mut Self, Page<'_>, &T) -> io::Result<()>,
    ) -> io::Result<()> {
        pages.sort_unstable_by_key(|(number, _)| *number);
        let page_bytes = self.meta.page_bytes as usize;
        let mut buffer = vec![0; READ_PAGES_MAX as usize * page_bytes];
        let runs = pages.chunk_by(|(left, _), (right, _)| {
            right - left <= GAP_PAGES_MAX && left / READ_PAGES_MAX == right / READ_PAGES_MAX
        });
        for run in runs {
            if (self.is_cancelled)() {
                return Err(ErrorKind::Interrupted.into());
            }
            let first = run[0].0;
            let start_of = |number: u64| (number - first) as usize * page_bytes;
            let end = start_of(run[run.len() - 1].0) + page_bytes;
            self.file.read_exact_at(&mut buffer[..end], first * self.meta.page_bytes)?;
            for (number, item) in run {
                let bytes = &buffer[start_of(*number)..][..page_bytes];
                visit(self, Page { number: *number, bytes }, item)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
