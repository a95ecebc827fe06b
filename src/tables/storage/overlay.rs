//! Keeps redb's writes in memory, so that it can open and repair a file without changing it.

use std::collections::BTreeMap;
use std::io;

use parking_lot::{Mutex, MutexGuard};
use redb::{BackendError, StorageBackend};

use super::file::{Backend, PAGE_BYTES};

#[derive(Debug)]
pub(crate) struct Overlay {
    file: Backend,
    written: Mutex<Written>,
}

#[derive(Debug)]
struct Written {
    len: u64,
    /// By offset. The header is at 0, and shorter than a page.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    pub(crate) fn new(file: Backend) -> io::Result<Self> {
        let written = Written { len: file.len()?, pages: BTreeMap::new() };
        Ok(Self { file, written: Mutex::new(written) })
    }

    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock()
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.written().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let written = self.written();
        for (out, offset) in out.chunks_mut(PAGE_BYTES).zip((offset..).step_by(PAGE_BYTES)) {
            match written.pages.get(&offset).and_then(|page| page.get(..out.len())) {
                Some(bytes) => out.copy_from_slice(bytes),
                None => self.file.read(offset, out)?,
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        let offsets = (offset..).step_by(PAGE_BYTES);
        self.written().pages.extend(offsets.zip(bytes.chunks(PAGE_BYTES).map(Vec::from)));
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.written().len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }
}
