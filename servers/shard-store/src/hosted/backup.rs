//! Connects the store's dump to the library's backups.

use core::pin::pin;

use bytes::Bytes;
use futures::{StreamExt as _, sink, stream};
use paxos::async_trait;
use paxos::operations::backup_store::{Download, Upload};
use paxos::service::{Dump, DumpError};

use super::Hosted;

#[async_trait]
impl Dump for Hosted {
    async fn dump(&self, upload: &mut Upload) -> Result<(), DumpError> {
        let output = sink::unfold(upload, |upload, bytes: Bytes| async move {
            upload.write(&bytes).await?;
            Ok::<_, DumpError>(upload)
        });
        self.store.dump(pin!(output)).await
    }

    async fn load(&self, download: Download) -> Result<(), DumpError> {
        let input = stream::try_unfold(download, |mut download| async move {
            Ok(download.next().await?.map(|bytes| (bytes, download)))
        });

        self.store.environment().create_map().await?;
        self.store.load(input.boxed()).await
    }
}
