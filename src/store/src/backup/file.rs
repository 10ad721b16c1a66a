// SPDX-License-Identifier: Apache-2.0
//! The frames of a backup.
//!
//! ```text
//!   backup = MAGIC, VERSION, manifest frame, rows frame ..., end frame
//!   frame  = kind u8, store u8, payload bytes u32, checksum u32, payload, checksum u32     (integers are little endian)
//! ```
//!
//! Each checksum is the CRC-32 of all headers and payloads so far, so a lost, repeated or moved frame is noticed too. The
//! header has a checksum of its own, so that a damaged length is never used.

use std::io::{self, ErrorKind, Read};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use crc32fast::Hasher;

use super::manifest::Manifest;

const MAGIC: &[u8; 14] = b"corqtt-backup\n";
const VERSION: u8 = 1;

/// The payload is JSON.
const MANIFEST: u8 = b'M';
/// The payload is a page of one store's rows. The pages of different stores alternate.
const ROWS: u8 = b'R';
const END: u8 = b'E';
/// Takes the place of the end frame. The payload says why the broker gave up.
const FAILED: u8 = b'F';

const CUT_OFF: &str = "the backup is cut off; take a new one, or use another copy";
const DAMAGED: &str = "the backup is damaged; take a new one, or use another copy";

/// Encodes the parts of a backup, which must be sent in the order of the calls.
#[derive(Debug, Default)]
pub struct Encoder {
    checksum: Hasher,
}

impl Encoder {
    pub fn begin(&mut self, manifest: &Manifest) -> Bytes {
        let json = serde_json::to_vec(manifest).expect("a manifest has string keys");
        let frame = self.frame(MANIFEST, 0, &json);
        [&MAGIC[..], &[VERSION], &frame].concat().into()
    }

    /// `store` is a position in [`Manifest::stores`].
    pub fn rows(&mut self, store: u8, page: &[u8]) -> Bytes {
        self.frame(ROWS, store, page)
    }

    pub fn end(mut self) -> Bytes {
        self.frame(END, 0, &[])
    }

    pub fn fail(mut self, why: &str) -> Bytes {
        self.frame(FAILED, 0, why.as_bytes())
    }

    fn frame(&mut self, kind: u8, store: u8, payload: &[u8]) -> Bytes {
        let header = [&[kind, store][..], &(payload.len() as u32).to_le_bytes()].concat();
        let [of_header, of_payload] = [&header, payload].map(|part| add(&mut self.checksum, part));
        [&header[..], &of_header, payload, &of_payload]
            .concat()
            .into()
    }
}

/// Returns the checksum with `bytes` added.
fn add(checksum: &mut Hasher, bytes: &[u8]) -> [u8; 4] {
    checksum.update(bytes);
    checksum.clone().finalize().to_le_bytes()
}

/// Reads and verifies a backup.
pub struct Reader<R> {
    from: R,
    checksum: Hasher,
    stores: usize,
}

impl<R: Read> Reader<R> {
    pub fn open(mut from: R) -> anyhow::Result<(Self, Manifest)> {
        let mut magic = Vec::new();
        from.by_ref()
            .take(MAGIC.len() as u64)
            .read_to_end(&mut magic)?;
        ensure!(
            magic == MAGIC,
            "this is not a backup: corqtt backup takes one, and corqtt store load reads a dump"
        );
        let mut reader = Self {
            from,
            checksum: Hasher::new(),
            stores: 0,
        };
        let [version] = reader.array()?;
        ensure!(
            version == VERSION,
            "the backup has format {version}, and this build knows {VERSION}: use the release that wrote it"
        );
        let (kind, _, json) = reader.frame()?;
        let manifest = serde_json::from_slice(&json).ok();
        let manifest: Manifest = manifest.filter(|_| kind == MANIFEST).context(DAMAGED)?;
        reader.stores = manifest.stores.len();
        ensure!((1..=usize::from(u8::MAX)).contains(&reader.stores), DAMAGED);
        Ok((reader, manifest))
    }

    /// The next page of rows, with the position of its store in the manifest. `None` proves that the backup is whole.
    pub fn page(&mut self) -> anyhow::Result<Option<(usize, Vec<u8>)>> {
        match self.frame()? {
            (ROWS, store, page) if store < self.stores => Ok(Some((store, page))),
            (END, ..) if io::copy(&mut self.from.by_ref().take(1), &mut io::sink())? == 0 => {
                Ok(None)
            }
            (FAILED, _, why) => bail!(
                "the broker could not finish the backup: {}",
                String::from_utf8_lossy(&why)
            ),
            _ => bail!(DAMAGED),
        }
    }

    fn frame(&mut self) -> anyhow::Result<(u8, usize, Vec<u8>)> {
        let header @ [kind, store, length @ ..] = self.array::<6>()?;
        self.verify(&header)?;
        let (length, mut payload) = (u32::from_le_bytes(length), Vec::new());
        // after a short read, the checksum is found missing
        self.from
            .by_ref()
            .take(length.into())
            .read_to_end(&mut payload)?;
        self.verify(&payload)?;
        Ok((kind, store.into(), payload))
    }

    fn verify(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let stored: [u8; 4] = self.array()?;
        ensure!(stored == add(&mut self.checksum, bytes), DAMAGED);
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> anyhow::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.from
            .read_exact(&mut bytes)
            .map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => anyhow!(CUT_OFF),
                _ => error.into(),
            })?;
        Ok(bytes)
    }
}
