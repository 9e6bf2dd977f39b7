//! Bolt: reads the buckets of a bbolt database. Every number in the file is checked before it is used.
//!
//! Source: go.etcd.io/bbolt, `page.go`, `db.go`, `bucket.go`.

use std::fs::File;
use std::os::unix::fs::FileExt;

use super::ImportError;

/// Of a page, of each of its elements, and of a bucket's value.
const HEAD_BYTES: usize = 16;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const BRANCH: u64 = 0x01;
const LEAF: u64 = 0x02;
/// Of a meta page, up to its checksum.
const META_BYTES: usize = 56;
/// Of one page with those that it overflows into.
const SPAN_BYTES_MAX: u64 = 256 << 20;

/// Gets a key, its value, and where that is in the file.
pub(super) type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8], u64) -> Result<(), ImportError>;

pub(super) struct Database {
    pub file: File,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

fn damaged(what: impl std::fmt::Display) -> ImportError {
    ImportError::Damaged(what.to_string())
}

/// The little-endian number of `length` bytes at `at`.
fn number(bytes: &[u8], at: usize, length: usize) -> Result<u64, ImportError> {
    Ok(slice(bytes, at, length)?.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn slice(bytes: &[u8], at: usize, length: usize) -> Result<&[u8], ImportError> {
    bytes.get(at..at + length).ok_or_else(|| damaged("an element lies outside its page"))
}

/// The transaction, page size, root and end that the meta page at `offset` names, if it is whole.
fn meta(file: &File, offset: u64) -> Option<[u64; 4]> {
    let mut meta = [0; META_BYTES + 8];
    file.read_exact_at(&mut meta, offset + HEAD_BYTES as u64).ok()?;
    // FNV-1a.
    let sum = meta[..META_BYTES].iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    let field = |at, length| number(&meta, at, length).ok();
    let is_whole =
        [field(0, 4)?, field(4, 4)?, field(META_BYTES, 8)?] == [MAGIC.into(), VERSION.into(), sum];
    is_whole.then_some([field(48, 8)?, field(8, 4)?, field(16, 8)?, field(40, 8)?])
}

impl Database {
    /// Of a file whose first `length` bytes are the database.
    pub fn open(file: File, length: u64) -> Result<Self, ImportError> {
        let first = meta(&file, 0).ok_or(ImportError::NotSnapshot)?;
        let second =
            meta(&file, first[1]).ok_or_else(|| damaged("its second page is not whole"))?;
        let [_, page_bytes, root, pages] = first.max(second);
        let needed = pages.saturating_mul(page_bytes);
        if page_bytes < 512 || needed > length {
            return Err(damaged(format_args!("it was cut short, to {length} of {needed} bytes")));
        }
        Ok(Self { file, page_bytes, pages, root })
    }

    /// Visits a bucket's pairs in order. Returns whether there is such a bucket.
    pub fn bucket(&self, name: &str, visit: Visit<'_>) -> Result<bool, ImportError> {
        let mut found = None;
        self.tree(self.root, &mut |key, value, at| {
            found = found.take().or((key == name.as_bytes()).then(|| (value.to_vec(), at)));
            Ok(())
        })?;
        let Some((bucket, at)) = found else { return Ok(false) };
        match number(&bucket, 0, 8)? {
            // A small bucket has its one page in its value.
            0 => leaf(bucket.get(HEAD_BYTES..).unwrap_or_default(), at + HEAD_BYTES as u64, visit)?,
            root => self.tree(root, visit)?,
        }
        Ok(true)
    }

    fn tree(&self, root: u64, visit: Visit<'_>) -> Result<(), ImportError> {
        let (mut next, mut reached) = (vec![root], 1);
        while let Some(id) = next.pop() {
            let page = self.page(id)?;
            match number(&page, 8, 2)? {
                LEAF => leaf(&page, id * self.page_bytes, visit)?,
                BRANCH => {
                    for element in (1..=number(&page, 10, 2)? as usize).rev() {
                        next.push(number(&page, element * HEAD_BYTES + 8, 8)?);
                        reached += 1;
                    }
                }
                _ => return Err(damaged(format_args!("page {id} is neither a leaf nor a branch"))),
            }
            if reached > self.pages {
                return Err(damaged("its pages form a circle"));
            }
        }
        Ok(())
    }

    fn page(&self, id: u64) -> Result<Vec<u8>, ImportError> {
        let read = |pages: u64| {
            if id.saturating_add(pages) > self.pages || pages * self.page_bytes > SPAN_BYTES_MAX {
                return Err(damaged(format_args!("page {id} lies outside the file")));
            }
            let mut page = vec![0; (pages * self.page_bytes) as usize];
            self.file.read_exact_at(&mut page, id * self.page_bytes)?;
            Ok(page)
        };
        let first = read(1)?;
        match (number(&first, 0, 8)? == id, number(&first, 12, 4)?) {
            (false, _) => Err(damaged(format_args!("page {id} has another number"))),
            (true, 0) => Ok(first),
            (true, overflow) => read(1 + overflow),
        }
    }
}

/// Visits the pairs of a page that begins at `offset` of the file.
fn leaf(page: &[u8], offset: u64, visit: Visit<'_>) -> Result<(), ImportError> {
    for element in (1..=number(page, 10, 2)? as usize).map(|at| at * HEAD_BYTES) {
        let field = |at| number(page, element + at, 4).map(|it| it as usize);
        let (key_at, key_bytes) = (element + field(4)?, field(8)?);
        let (key, value) =
            (slice(page, key_at, key_bytes)?, slice(page, key_at + key_bytes, field(12)?)?);
        visit(key, value, offset + (key_at + key_bytes) as u64)?;
    }
    Ok(())
}
