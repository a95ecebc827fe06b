//! Measures the machine's fdatasync time, the baseline for all log benchmarks.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// Times 256 writes of 4 KiB to allocated blocks in `dir`, each with an fdatasync. Returns the
/// times sorted.
pub fn sync_times(dir: &Path) -> io::Result<Vec<Duration>> {
    let path = dir.join("sync-time");
    let file = File::create(&path)?;
    let block = [1; 4096];
    for at in 0..256 {
        file.write_all_at(&block, at * 4096)?;
    }
    file.sync_all()?;
    let time = |at: u64| {
        let start = Instant::now();
        file.write_all_at(&block, at * 4096)?;
        file.sync_data()?;
        Ok(start.elapsed())
    };
    let mut times = (0..256).map(time).collect::<io::Result<Vec<_>>>()?;
    std::fs::remove_file(&path)?;
    times.sort_unstable();
    Ok(times)
}
