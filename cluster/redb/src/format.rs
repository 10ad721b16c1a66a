// SPDX-License-Identifier: Apache-2.0
//! Reads the header and the B-tree pages of redb's file format 3. No input makes it panic.
//!
//! ```text
//!  header   magic | flags u8 | 2 | page size, region header, region size, full regions, pages after those u32 | 32 | two slots
//!  slot     version u8 | has tables u8 | has system tables u8 | 5 | two roots | 32 | transaction u64 | checksum u128
//!  root     page number u64 | checksum u128 | rows u64
//!  branch   2 | 1 | keys u16 | 4 | the children's checksums | their page numbers | the keys' ends u32 | keys
//!  leaf     1 | 1 | rows u16 | the keys' ends u32 | the values' ends u32 | keys | values
//! ```
//!
//! Integers are little endian. Keys and values of a fixed width have no ends. A slot's roots are those of two *catalogs*, which
//! map a table's name to its root and widths.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

/// The smallest page, which is also the size of the header.
pub(crate) const BLOCK_BYTES: usize = 4096;
pub(crate) const HEADER_BYTES: usize = 320;
pub(crate) const SLOTS: [Range<usize>; 2] = [64..192, 192..320];
const VERSION: u8 = 3;
const REGION_BLOCKS: u64 = 1 << 20;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// The header's flags.
const PRIMARY: u8 = 1;
const IS_OPEN: u8 = 2;
const TWO_PHASE: u8 = 4;

fn number<const BYTES: usize>(bytes: &[u8], at: usize) -> Option<u128> {
    let mut wide = [0; 16];
    wide[..BYTES].copy_from_slice(bytes.get(at..)?.first_chunk::<BYTES>()?);
    Some(u128::from_le_bytes(wide))
}

pub(crate) struct Header<'a>(pub(crate) &'a [u8; HEADER_BYTES]);

impl Header<'_> {
    pub(crate) fn primary(&self) -> &[u8] {
        &self.0[SLOTS[usize::from(self.0[9] & PRIMARY)].clone()]
    }

    /// Whether the last commit may be torn. redb then verifies all pages itself, and may go back to the other slot.
    pub(crate) const fn needs_repair(&self) -> bool {
        self.0[9] & TWO_PHASE == 0
    }

    /// Whether the fields without a checksum fit a file of this size.
    pub(crate) fn fits(&self, file_bytes: u64) -> bool {
        let [page, region_header, region, regions, rest] =
            [12, 16, 20, 24, 28].map(|at| number::<4>(self.0, at).unwrap_or(0) as u64);
        let blocks = 1 + regions * REGION_BLOCKS + rest;
        [page, region_header, region] == [BLOCK_BYTES as u64, 0, REGION_BLOCKS]
            && (self.0[9] & IS_OPEN != 0 || blocks <= file_bytes / BLOCK_BYTES as u64)
    }
}

/// One commit.
pub(crate) struct Slot {
    pub(crate) transaction: u64,
    pub(crate) catalog: Option<Link>,
    pub(crate) system_catalog: Option<Link>,
}

impl Slot {
    /// `None` if the slot is damaged.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let (fields, _) = bytes.split_at_checked(112)?;
        if number::<16>(bytes, 112)? != xxh3_128(fields) || fields[0] != VERSION {
            return None;
        }
        let catalog = |flag: usize, at| {
            Link::root(&fields[at..], Tree::CATALOG).filter(|_| fields[flag] != 0)
        };
        Some(Self {
            transaction: number::<8>(fields, 104)? as u64,
            catalog: catalog(1, 8),
            system_catalog: catalog(2, 40),
        })
    }
}

/// How the pages of a tree are laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tree {
    key: Width,
    value: Width,
    pub(crate) is_catalog: bool,
}

/// The fixed width of keys or values, in one byte because each page of a file has one in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Width(u8);

impl Width {
    const VARIABLE: Self = Self(u8::MAX);

    fn read(bytes: &[u8]) -> Option<Self> {
        match *bytes.first()? {
            0 => Some(Self::VARIABLE),
            _ => number::<4>(bytes, 1)?.try_into().ok().map(Self),
        }
    }

    /// The size of the ends of so many items.
    fn ends_bytes(self, items: usize) -> usize {
        usize::from(self == Self::VARIABLE) * 4 * items
    }

    /// The end of the item `at`, of those that begin at `start` and have their ends at `ends`.
    fn end(self, page: &[u8], ends: usize, start: usize, at: usize) -> Option<usize> {
        match self {
            Self::VARIABLE => Some(number::<4>(page, ends + 4 * at)? as usize),
            Self(width) => Some(start + usize::from(width) * (at + 1)),
        }
    }
}

impl Tree {
    const CATALOG: Self = Self {
        key: Width::VARIABLE,
        value: Width::VARIABLE,
        is_catalog: true,
    };

    /// The checksum of the used part of a page.
    pub(crate) fn checksum(self, page: &[u8]) -> Option<u128> {
        let last = (number::<2>(page, 2)? as usize).checked_sub(1)?;
        let end = match page[0] {
            LEAF => self.row_at(page, last + 1, last)?.1.end,
            BRANCH => {
                let ends = 8 + 24 * (last + 2);
                let start = ends + self.key.ends_bytes(last + 1);
                self.key.end(page, ends, start, last)?
            }
            _ => return None,
        };
        page.get(..end).map(xxh3_128)
    }

    /// Where the key and the value of a leaf's row lie.
    fn row_at(self, page: &[u8], rows: usize, at: usize) -> Option<(Range<usize>, Range<usize>)> {
        let value_ends = 4 + self.key.ends_bytes(rows);
        let keys = value_ends + self.value.ends_bytes(rows);
        let values = self.key.end(page, 4, keys, rows - 1)?;
        let item = |width: Width, ends, start| {
            let previous = at.checked_sub(1);
            let from = previous.map_or(Some(start), |at| width.end(page, ends, start, at))?;
            Some(from..width.end(page, ends, start, at)?)
        };
        Some((
            item(self.key, 4, keys)?,
            item(self.value, value_ends, values)?,
        ))
    }

    /// The keys and values of a leaf; none of a branch.
    pub(crate) fn rows(self, page: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
        let rows = number::<2>(page, 2).filter(|_| page[0] == LEAF);
        let rows = rows.unwrap_or(0) as usize;
        (0..rows).map_while(move |at| {
            let (key, value) = self.row_at(page, rows, at)?;
            Some((page.get(key)?, page.get(value)?))
        })
    }

    /// The children of a branch; none of a leaf.
    pub(crate) fn children(self, page: &[u8]) -> impl Iterator<Item = Link> {
        let keys = number::<2>(page, 2).filter(|_| page[0] == BRANCH);
        let children = keys.map_or(0, |keys| keys as usize + 1);
        (0..children).map_while(move |at| {
            let page_number = number::<8>(page, 8 + 16 * children + 8 * at)?;
            let checksum = number::<16>(page, 8 + 16 * at)?;
            Some(Link::new(page_number as u64, checksum, self))
        })
    }

    /// All pages that a page refers to.
    pub(crate) fn links(self, page: &[u8]) -> impl Iterator<Item = Link> {
        let tables = self.is_catalog.then(|| self.rows(page)).into_iter();
        let roots = tables.flatten().filter_map(|(_, table)| root_of(table));
        self.children(page).chain(roots)
    }
}

/// The root in a catalog's value; `None` for an empty table.
pub(crate) fn root_of(table: &[u8]) -> Option<Link> {
    let tree = Tree {
        key: Width::read(table.get(42..)?)?,
        value: Width::read(table.get(47..)?)?,
        is_catalog: false,
    };
    Link::root(&table[10..], tree).filter(|_| table[9] != 0)
}

/// What a parent says of a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    /// The page's first block in the file.
    pub(crate) block: usize,
    /// The page has `1 << order` blocks.
    pub(crate) order: u8,
    pub(crate) checksum: u128,
    pub(crate) tree: Tree,
}

impl Link {
    const fn new(page_number: u64, checksum: u128, tree: Tree) -> Self {
        let (order, mask) = ((page_number >> 59) as u8, REGION_BLOCKS - 1);
        let (region, index) = (page_number >> 20 & mask, page_number & mask >> order);
        Self {
            block: (1 + region * REGION_BLOCKS + (index << order)) as usize,
            order,
            checksum,
            tree,
        }
    }

    fn root(bytes: &[u8], tree: Tree) -> Option<Self> {
        let page_number = number::<8>(bytes, 0)? as u64;
        Some(Self::new(page_number, number::<16>(bytes, 8)?, tree))
    }
}
