//! Wraps turmoil's files to list the open ones, which turmoil keeps private.

use std::cell::RefCell;
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use turmoil::fs::shim::std::fs;

thread_local! {
    static OPENED: RefCell<Vec<Weak<Path>>> = const { RefCell::new(Vec::new()) };
}

/// Returns the paths of the files that are open on any host.
pub fn open_paths() -> Vec<PathBuf> {
    OPENED.with_borrow_mut(|opened| {
        opened.retain(|path| path.strong_count() > 0);
        let paths = opened.iter().filter_map(Weak::upgrade);
        paths.map(|path| path.to_path_buf()).collect()
    })
}

#[derive(Debug)]
pub struct File {
    file: fs::File,
    _path: Arc<Path>,
}

impl File {
    pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
        OpenOptions::new().read(true).open(path)
    }
}

impl Deref for File {
    type Target = fs::File;

    fn deref(&self) -> &fs::File {
        &self.file
    }
}

impl DerefMut for File {
    fn deref_mut(&mut self) -> &mut fs::File {
        &mut self.file
    }
}

#[derive(Default)]
pub struct OpenOptions(fs::OpenOptions);

macro_rules! forward {
    ($type:ty: $($visibility:vis fn $option:ident),*) => {$(
        $visibility fn $option(&mut self, value: $type) -> &mut OpenOptions {
            self.0.$option(value);
            self
        }
    )*};
}

impl OpenOptions {
    pub fn new() -> OpenOptions {
        OpenOptions(fs::OpenOptions::new())
    }

    forward!(bool: pub fn read, pub fn write, pub fn append);
    forward!(bool: pub fn create, pub fn create_new, pub fn truncate);

    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let path: Arc<Path> = path.as_ref().into();
        let file = self.0.open(&path)?;
        OPENED.with_borrow_mut(|opened| opened.push(Arc::downgrade(&path)));
        Ok(File { file, _path: path })
    }
}

impl OpenOptionsExt for OpenOptions {
    forward!(u32: fn mode);
    forward!(i32: fn custom_flags);
}
