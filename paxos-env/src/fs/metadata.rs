//! What a file system reports about an entry, and about itself.

use std::io;
use std::time::SystemTime;

/// Like [`std::fs::Metadata`]. The fields are public so that a simulated disk can fill them.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    /// The size in bytes.
    pub len: u64,
    /// The file type and the permission bits.
    pub mode: u32,
    /// The owner's user id.
    pub uid: u32,
    /// The owner's group id.
    pub gid: u32,
    /// The device number.
    pub dev: u64,
    /// The inode number.
    pub ino: u64,
    /// The number of hard links.
    pub nlink: u64,
    /// The time of the last change to the contents, if the platform records it.
    pub modified: Option<SystemTime>,
}

#[expect(clippy::len_without_is_empty, reason = "it mirrors the standard type")]
impl Metadata {
    /// Returns the size in bytes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns the file type and the permission bits.
    pub fn mode(&self) -> u32 {
        self.mode
    }

    /// Returns the owner's user id.
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// Returns the owner's group id.
    pub fn gid(&self) -> u32 {
        self.gid
    }

    /// Returns the device number.
    pub fn dev(&self) -> u64 {
        self.dev
    }

    /// Returns the inode number.
    pub fn ino(&self) -> u64 {
        self.ino
    }

    /// Returns the number of hard links.
    pub fn nlink(&self) -> u64 {
        self.nlink
    }

    /// Returns the time of the last change to the contents.
    pub fn modified(&self) -> io::Result<SystemTime> {
        self.modified.ok_or_else(|| io::ErrorKind::Unsupported.into())
    }

    /// Returns the permissions.
    pub fn permissions(&self) -> Permissions {
        Permissions(self.mode)
    }

    /// Returns the file type.
    pub fn file_type(&self) -> FileType {
        FileType(self.mode & FileType::MASK)
    }

    /// Returns whether this is a regular file.
    pub fn is_file(&self) -> bool {
        self.file_type().is_file()
    }

    /// Returns whether this is a directory.
    pub fn is_dir(&self) -> bool {
        self.file_type().is_dir()
    }

    /// Returns whether this is a symbolic link.
    pub fn is_symlink(&self) -> bool {
        self.file_type().is_symlink()
    }
}

impl From<std::fs::Metadata> for Metadata {
    fn from(real: std::fs::Metadata) -> Self {
        crate::platform::fs::convert_metadata(&real)
    }
}

/// Like [`std::fs::FileType`].
#[derive(Clone, Copy, Debug)]
pub struct FileType(u32);

impl FileType {
    /// A regular file.
    pub const FILE: Self = Self(0o100_000);
    /// A directory.
    pub const DIRECTORY: Self = Self(0o040_000);
    const SYMLINK: Self = Self(0o120_000);
    const OTHER: Self = Self(0);
    const MASK: u32 = 0o170_000;

    /// Returns the bits that stand for this type in [`Metadata::mode()`].
    pub fn mode(self) -> u32 {
        self.0
    }

    /// Returns whether this is a regular file.
    pub fn is_file(&self) -> bool {
        self.0 == Self::FILE.0
    }

    /// Returns whether this is a directory.
    pub fn is_dir(&self) -> bool {
        self.0 == Self::DIRECTORY.0
    }

    /// Returns whether this is a symbolic link.
    pub fn is_symlink(&self) -> bool {
        self.0 == Self::SYMLINK.0
    }
}

impl From<std::fs::FileType> for FileType {
    fn from(real: std::fs::FileType) -> Self {
        if real.is_file() {
            Self::FILE
        } else if real.is_dir() {
            Self::DIRECTORY
        } else if real.is_symlink() {
            Self::SYMLINK
        } else {
            Self::OTHER
        }
    }
}

/// Like [`std::fs::Permissions`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Permissions(u32);

impl Permissions {
    /// Creates permissions from Unix mode bits.
    pub fn from_mode(mode: u32) -> Self {
        Self(mode)
    }

    /// Returns the Unix mode bits.
    pub fn mode(&self) -> u32 {
        self.0
    }
}

/// The size of a file system.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Space {
    /// The bytes available to an unprivileged user.
    pub free_bytes: u64,
    /// The used and the free bytes.
    pub total_bytes: u64,
}
