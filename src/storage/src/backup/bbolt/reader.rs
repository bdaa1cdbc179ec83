//! Reads a database page by page.

use super::{
    BRANCH, BUCKET_BYTES, BboltError, IS_BUCKET, ITEM_BYTES, LEAF, MAGIC, META_BYTES, MetaError,
    PAGE_HEADER_BYTES, VERSION, fnv1a, u16_at, u32_at, u64_at,
};
use bytes::Bytes;
use detcd_env::File;
use futures::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;

/// The page sizes of the CPUs that etcd runs on.
const PAGE_SIZES: [u64; 7] = [1 << 10, 1 << 11, 1 << 12, 1 << 13, 1 << 14, 1 << 15, 1 << 16];
/// A tree of this depth would not fit on any disk.
const DEPTH_MAX: usize = 64;

/// An open database.
pub(crate) struct Database {
    file: Arc<dyn File>,
    meta: Meta,
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Meta {
    page_bytes: u64,
    root: u64,
    /// The number of pages.
    pages: u64,
    transaction: u64,
}

/// One bucket of a database.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    /// The ID of the root page, or 0 if the bucket is inline.
    root: u64,
    /// The only leaf of a bucket that is stored inside its parent's item.
    inline: Option<Bytes>,
}

/// A key-value pair.
pub(crate) type Item = (Bytes, Bytes);

impl Database {
    /// Opens the database in the first `bytes` of a file.
    ///
    /// # Errors
    ///
    /// Fails if neither meta page is valid, or the file is shorter than the current one specifies.
    pub(crate) async fn open(file: Arc<dyn File>, bytes: u64) -> Result<Database, BboltError> {
        let meta = newest_meta(&*file, bytes).await?;
        let declared_bytes = meta.pages.saturating_mul(meta.page_bytes);
        if bytes < declared_bytes {
            return Err(BboltError::Truncated { bytes, declared_bytes });
        }
        Ok(Database { file, meta })
    }

    /// The total size of the pages, which etcd reports as the size of a database.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    /// Returns all buckets, sorted by name.
    pub(crate) async fn buckets(&self) -> Result<Vec<(Bytes, Bucket)>, BboltError> {
        let root = Bucket { root: self.meta.root, inline: None };
        let mut buckets = Vec::new();
        let mut elements = self.elements(&root);
        while let Some(element) = elements.read().await? {
            if !element.is_bucket {
                return Err(BboltError::corrupt(
                    element.page,
                    "found a key where a bucket was expected",
                ));
            }
            let value = element.value;
            if value.len() < BUCKET_BYTES {
                return Err(BboltError::corrupt(element.page, "truncated bucket header"));
            }
            let root = u64_at(&value, 0);
            let inline = if root == 0 { Some(value.slice(BUCKET_BYTES..)) } else { None };
            buckets.push((element.key, Bucket { root, inline }));
        }
        Ok(buckets)
    }

    /// Streams a bucket's items in key order, stopping after the first error.
    pub(crate) fn items(&self, bucket: &Bucket) -> BoxStream<'_, Result<Item, BboltError>> {
        let items = stream::try_unfold(self.elements(bucket), |mut elements| async move {
            let Some(element) = elements.read().await? else { return Ok(None) };
            if element.is_bucket {
                return Err(BboltError::corrupt(
                    element.page,
                    "found a bucket where a key was expected",
                ));
            }
            let item = (element.key, element.value);
            Ok(Some((item, elements)))
        });
        items.boxed()
    }

    /// Returns a bucket's last item, reading only the pages on the path to it.
    pub(crate) async fn last_item(&self, bucket: &Bucket) -> Result<Option<Item>, BboltError> {
        let mut page = match &bucket.inline {
            Some(inline) => Page::parse(0, inline.clone())?,
            None => self.page(bucket.root).await?,
        };
        for _ in 0..DEPTH_MAX {
            let Some(last) = page.count.checked_sub(1) else { return Ok(None) };
            if page.is_leaf {
                return page.leaf_item(last).map(|element| Some((element.key, element.value)));
            }
            page = self.page(page.child(last)?).await?;
        }
        Err(BboltError::corrupt(page.id, "tree contains a cycle"))
    }

    fn elements(&self, bucket: &Bucket) -> Elements<'_> {
        let start = match &bucket.inline {
            Some(inline) => Start::Inline(inline.clone()),
            None => Start::Page(bucket.root),
        };
        Elements { database: self, start: Some(start), stack: Vec::new(), visited: 0, last: None }
    }

    /// Reads a page together with its overflow pages.
    async fn page(&self, id: u64) -> Result<Page, BboltError> {
        let page_bytes = self.meta.page_bytes;
        // Pages 0 and 1 are the meta pages.
        if id < 2 || id >= self.meta.pages {
            let detail =
                format!("reference is outside the valid page range 2 to {}", self.meta.pages - 1);
            return Err(BboltError::corrupt(id, detail));
        }

        // The header says how many overflow pages follow.
        let first = self.file.read(id * page_bytes, page_bytes as usize).await?;
        let found = u64_at(&first, 0);
        let overflow = u64::from(u32_at(&first, 12));
        if found != id {
            return Err(BboltError::corrupt(id, format!("header belongs to page {found}")));
        }
        if overflow >= self.meta.pages - id {
            return Err(BboltError::corrupt(id, "extends past the last page"));
        }

        if overflow == 0 {
            return Page::parse(id, first);
        }

        let length = usize::try_from((overflow + 1) * page_bytes).expect("a page fits in memory");
        Page::parse(id, self.file.read(id * page_bytes, length).await?)
    }
}

/// Returns the valid meta page with the higher transaction ID.
async fn newest_meta(file: &dyn File, bytes: u64) -> Result<Meta, BboltError> {
    if bytes == 0 {
        return Err(BboltError::Foreign(MetaError::EmptyFile));
    }
    let mut newest = read_meta(file, bytes, 0).await?;

    // The offset of the second meta page is the page size. If the first is invalid, try all sizes.
    let page_sizes = match &newest {
        Ok(first) => vec![first.page_bytes],
        Err(_) => PAGE_SIZES.to_vec(),
    };
    for page_bytes in page_sizes {
        if let Ok(second) = read_meta(file, bytes, page_bytes).await?
            && second.page_bytes == page_bytes
            && newest.as_ref().ok().is_none_or(|first| first.transaction < second.transaction)
        {
            newest = Ok(second);
        }
    }
    newest.map_err(BboltError::Foreign)
}

/// Reads the meta page at `offset`. The inner error says why it is invalid.
async fn read_meta(
    file: &dyn File,
    bytes: u64,
    offset: u64,
) -> Result<Result<Meta, MetaError>, BboltError> {
    const LENGTH: usize = PAGE_HEADER_BYTES + META_BYTES;
    if bytes < offset + LENGTH as u64 {
        return Ok(Err(MetaError::TooShort));
    }
    let mut page = [0; LENGTH];
    file.read_at(offset, &mut page).await?;
    Ok(parse_meta(&page[PAGE_HEADER_BYTES..]))
}

/// Decodes and verifies a meta page after its page header. `bbolt/mod.rs` shows the layout.
fn parse_meta(meta: &[u8]) -> Result<Meta, MetaError> {
    let magic = u32_at(meta, 0);
    if magic != MAGIC {
        return Err(MetaError::Magic { found: magic });
    }
    let version = u32_at(meta, 4);
    if version != VERSION {
        return Err(MetaError::Version { found: version });
    }
    if u64_at(meta, 56) != fnv1a(&meta[..56]) {
        return Err(MetaError::Checksum);
    }

    let page_bytes = u64::from(u32_at(meta, 8));
    if !PAGE_SIZES.contains(&page_bytes) {
        return Err(MetaError::PageSize(page_bytes));
    }

    // A database has at least two meta pages and the root bucket.
    let pages = u64_at(meta, 40);
    if pages < 3 {
        return Err(MetaError::PageCount(pages));
    }
    Ok(Meta { page_bytes, root: u64_at(meta, 16), pages, transaction: u64_at(meta, 48) })
}

/// A leaf or branch page in memory.
struct Page {
    id: u64,
    bytes: Bytes,
    is_leaf: bool,
    count: usize,
}

/// A leaf item.
struct Element {
    page: u64,
    is_bucket: bool,
    key: Bytes,
    value: Bytes,
}

impl Page {
    /// Decodes and checks the page header, which has the flags at byte 8 and the item count at byte
    /// 10.
    fn parse(id: u64, bytes: Bytes) -> Result<Page, BboltError> {
        if bytes.len() < PAGE_HEADER_BYTES {
            return Err(BboltError::corrupt(id, "truncated inline page"));
        }

        let flags = u16_at(&bytes, 8);
        let is_leaf = match flags {
            LEAF => true,
            BRANCH => false,
            _ => {
                let detail = format!("flags {flags:#x} indicate neither a branch nor a leaf");
                return Err(BboltError::corrupt(id, detail));
            }
        };

        let count = usize::from(u16_at(&bytes, 10));
        if PAGE_HEADER_BYTES + count * ITEM_BYTES > bytes.len() {
            return Err(BboltError::corrupt(id, format!("too short for {count} items")));
        }
        if !is_leaf && count == 0 {
            return Err(BboltError::corrupt(id, "branch has no children"));
        }
        Ok(Page { id, bytes, is_leaf, count })
    }

    /// Decodes item `index` of this leaf.
    fn leaf_item(&self, index: usize) -> Result<Element, BboltError> {
        let at = PAGE_HEADER_BYTES + index * ITEM_BYTES;
        let is_bucket = u32_at(&self.bytes, at) & IS_BUCKET != 0;
        let key_offset = at + u32_at(&self.bytes, at + 4) as usize;
        let key_length = u32_at(&self.bytes, at + 8) as usize;
        let value_length = u32_at(&self.bytes, at + 12) as usize;

        let key = self.slice(key_offset, key_length)?;
        let value = self.slice(key_offset + key_length, value_length)?;
        Ok(Element { page: self.id, is_bucket, key, value })
    }

    /// The ID of the page that an item of this branch points to.
    fn child(&self, index: usize) -> Result<u64, BboltError> {
        let at = PAGE_HEADER_BYTES + index * ITEM_BYTES;
        let key_offset = at + u32_at(&self.bytes, at) as usize;
        let key_length = u32_at(&self.bytes, at + 4) as usize;

        // The key is not needed. This only checks that it lies within the page.
        self.slice(key_offset, key_length)?;
        Ok(u64_at(&self.bytes, at + 8))
    }

    fn slice(&self, start: usize, length: usize) -> Result<Bytes, BboltError> {
        match start.checked_add(length) {
            Some(end) if end <= self.bytes.len() => Ok(self.bytes.slice(start..end)),
            _ => Err(BboltError::corrupt(self.id, "item extends past the end of its page")),
        }
    }
}

/// The root of a tree, which `Elements` reads on first use.
enum Start {
    Page(u64),
    Inline(Bytes),
}

/// Reads the items of a tree from left to right.
///
/// `stack` is the path from the root to the next item. The file is untrusted, so keys that do not
/// ascend are reported as corruption.
struct Elements<'a> {
    database: &'a Database,
    start: Option<Start>,
    /// Each page, with the index of its next unread item.
    stack: Vec<(Page, usize)>,
    /// The number of pages read so far, with their overflow pages. It limits time and memory: a
    /// corrupt tree could contain a cycle of pages that are each as long as the file.
    visited: u64,
    last: Option<Bytes>,
}

impl Elements<'_> {
    /// Returns the next leaf item in depth-first order, or `None` after the last one.
    async fn read(&mut self) -> Result<Option<Element>, BboltError> {
        match self.start.take() {
            Some(Start::Page(root)) => self.descend(root).await?,
            Some(Start::Inline(bytes)) => {
                // An inline page has no ID, so errors name page 0.
                let page = Page::parse(0, bytes)?;
                if !page.is_leaf {
                    return Err(BboltError::corrupt(0, "inline page is not a leaf"));
                }
                self.stack.push((page, 0));
            }
            None => {}
        }

        loop {
            let Some((page, next)) = self.stack.last_mut() else { return Ok(None) };
            if *next == page.count {
                self.stack.pop();
                continue;
            }
            let index = *next;
            *next += 1;
            if page.is_leaf {
                let element = page.leaf_item(index)?;
                return self.in_order(element).map(Some);
            }
            let child = page.child(index)?;
            self.descend(child).await?;
        }
    }

    /// Reads page `id` onto the stack. Fails if the tree is so deep or large that it must have a
    /// cycle.
    async fn descend(&mut self, id: u64) -> Result<(), BboltError> {
        let meta = self.database.meta;
        if self.stack.len() >= DEPTH_MAX || self.visited >= meta.pages {
            return Err(BboltError::corrupt(id, "tree contains a cycle"));
        }

        let page = self.database.page(id).await?;
        self.visited += page.bytes.len() as u64 / meta.page_bytes;
        self.stack.push((page, 0));
        Ok(())
    }

    /// Passes `element` through if its key is above the previous one, and fails otherwise.
    fn in_order(&mut self, element: Element) -> Result<Element, BboltError> {
        if self.last.as_ref().is_some_and(|last| *last >= element.key) {
            return Err(BboltError::corrupt(element.page, "keys are out of order"));
        }
        self.last = Some(element.key.clone());
        Ok(element)
    }
}
