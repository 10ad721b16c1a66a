// SPDX-License-Identifier: Apache-2.0
//! The records of one Produce request: a batch for each partition, within the limits of size.
//!
//! Sizes are estimated from above, before compression. A record that exceeds a limit gets a request to itself, and
//! only Kafka's answer to that request can reject it.

use std::io::Write;

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::records::{
    self, Compression, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

use crate::kafka::record::Record;

/// The lengths, offsets and timestamp of a record with five headers.
const RECORD_OVERHEAD_BYTES: usize = 40;
/// The header of a batch, and its partition's entry in the request.
const BATCH_OVERHEAD_BYTES: usize = 80;
const BATCH_FORMAT: i8 = 2;

/// Whether a request took a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kafka) enum Fit {
    Added,
    /// Other partitions may still find room.
    BatchFull,
    RequestFull,
}

#[derive(Debug)]
pub(in crate::kafka) struct Request {
    batches: Vec<Batch>,
    bytes: usize,
    bytes_max: usize,
    batch_bytes_max: usize,
}

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) partition: i32,
    pub(super) bytes: usize,
    records: Vec<records::Record>,
}

impl Request {
    pub(super) const fn new(bytes_max: usize, batch_bytes_max: usize) -> Self {
        Self {
            batches: Vec::new(),
            bytes: 0,
            bytes_max,
            batch_bytes_max,
        }
    }

    /// The first record always fits. The records of a partition must come one after the other.
    pub(in crate::kafka) fn push(&mut self, partition: i32, record: Record) -> Fit {
        let open = self.batches.last();
        let open = open.filter(|batch| batch.partition == partition);
        let overhead = RECORD_OVERHEAD_BYTES + open.map_or(BATCH_OVERHEAD_BYTES, |_| 0);
        let bytes = record.bytes() + overhead;
        let batch_bytes = open.map_or(0, |batch| batch.bytes) + bytes;
        if let Some(first) = self.batches.first() {
            if self.bytes + bytes > self.bytes_max || first.bytes > self.batch_bytes_max {
                return Fit::RequestFull;
            }
            if batch_bytes > self.batch_bytes_max {
                return Fit::BatchFull;
            }
        }
        if open.is_none() {
            self.batches.push(Batch {
                partition,
                bytes: 0,
                records: Vec::new(),
            });
        }
        let batch = self.batches.last_mut().expect("it was just added");
        batch.records.push(in_batch(record, batch.records.len()));
        batch.bytes = batch_bytes;
        self.bytes += bytes;
        Fit::Added
    }

    /// The partition and the number of records of each batch.
    pub(in crate::kafka) fn counts(&self) -> impl Iterator<Item = (i32, usize)> {
        let batches = self.batches.iter();
        batches.map(|batch| (batch.partition, batch.records.len()))
    }

    pub(super) fn batches(&self) -> &[Batch] {
        &self.batches
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn records(&self) -> usize {
        self.batches.iter().map(|batch| batch.records.len()).sum()
    }
}

impl Batch {
    pub(super) fn encode(&self, compression: Compression) -> anyhow::Result<PartitionProduceData> {
        let options = RecordEncodeOptions {
            version: BATCH_FORMAT,
            compression,
        };
        let mut encoded = BytesMut::with_capacity(self.bytes);
        RecordBatchEncoder::encode_with_custom_compression(
            &mut encoded,
            &self.records,
            &options,
            matches!(compression, Compression::Lz4 | Compression::Zstd).then_some(compress),
        )?;
        let data = PartitionProduceData::default().with_index(self.partition);
        Ok(data.with_records(Some(encoded.freeze())))
    }
}

/// kafka-protocol's own codecs would add a second LZ4 library to the build, and the legacy formats of zstd.
fn compress(records: &mut BytesMut, to: &mut BytesMut, codec: Compression) -> anyhow::Result<()> {
    if codec == Compression::Zstd {
        let level = zstd::DEFAULT_COMPRESSION_LEVEL;
        return Ok(zstd::stream::copy_encode(&**records, to.writer(), level)?);
    }
    let frame = FrameInfo::new()
        .block_size(BlockSize::Max64KB)
        // Kafka reads no linked blocks
        .block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(frame, to.writer());
    encoder.write_all(records)?;
    encoder.finish()?;
    Ok(())
}

fn in_batch(record: Record, position: usize) -> records::Record {
    let headers = record.headers.into_iter();
    let headers = headers.map(|(name, value)| (name.into(), Some(value.into())));
    records::Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: records::NO_PARTITION_LEADER_EPOCH,
        producer_id: records::NO_PRODUCER_ID,
        producer_epoch: records::NO_PRODUCER_EPOCH,
        timestamp_type: TimestampType::Creation,
        offset: position as i64,
        // the encoder starts another batch unless the sequence rises with the offset
        sequence: records::NO_SEQUENCE + position as i32,
        timestamp: record.timestamp_ms.cast_signed(),
        key: Some(record.key.into()),
        value: Some(record.value.into()),
        headers: headers.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(bytes: usize) -> Record {
        Record {
            key: Vec::new(),
            value: vec![0; bytes],
            headers: Vec::new(),
            timestamp_ms: 1,
        }
    }

    #[test]
    fn no_record_takes_a_batch_or_a_request_over_its_limit() {
        let mut request = Request::new(10_000, 5000);
        let pushes = [(0, 3000), (0, 3000), (1, 6000), (2, 4000), (3, 4000)];
        let fits = pushes.map(|(partition, bytes)| request.push(partition, record(bytes)));
        use Fit::{Added, BatchFull, RequestFull};
        assert_eq!(fits, [Added, BatchFull, BatchFull, Added, RequestFull]);
        assert_eq!(request.counts().collect::<Vec<_>>(), [(0, 1), (2, 1)]);
    }

    #[test]
    fn a_record_above_a_limit_travels_alone() {
        for bytes in [6000, 20_000] {
            let mut request = Request::new(10_000, 5000);
            assert_eq!(request.push(0, record(bytes)), Fit::Added);
            assert_eq!(request.push(1, record(1)), Fit::RequestFull);
            assert_eq!(request.records(), 1);
        }
    }
}
