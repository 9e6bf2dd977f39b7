package main

// Record batches, valid and invalid, and the fields of fetched ones.

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Positions in a batch's header.
const (
	lengthAt     = 8
	lengthEnd    = 12
	checksumAt   = 17
	attributesAt = 21
)

const (
	zstd             = 4
	logAppendTimeBit = 1 << 3
	transactionalBit = 1 << 4
	controlBit       = 1 << 5
	// Records have timestamps from firstTimestamp to this many milliseconds later.
	timeSpan = 1000
)

var (
	firstTimestamp = began.Add(-time.Hour).UnixMilli()
	castagnoli     = crc32.MakeTable(crc32.Castagnoli)
	codecs         = []kgo.CompressionCodec{1: kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
	compressors    = newCompressors()
)

func newCompressors() []kgo.Compressor {
	all := make([]kgo.Compressor, len(codecs))
	for codec := 1; codec < len(codecs); codec++ {
		all[codec], _ = kgo.DefaultCompressor(codecs[codec])
	}
	return all
}

// A batch is encoded for each server, since their producer ids differ.
type batch struct {
	kmsg.RecordBatch
	records  []kmsg.Record
	producer string
	// Changes to the records before compression, after it, and to the whole batch.
	damagePlain, damagePacked, damageWhole func([]byte) []byte
}

func (e *episode) validBatch() *batch {
	b := &batch{RecordBatch: kmsg.RecordBatch{Magic: 2, PartitionLeaderEpoch: -1, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1}}
	b.Attributes = pick[int16](e, 0, 0, 0, 1, 2, 3, zstd)
	b.NumRecords = pick[int32](e, 1, 1, 2, 3, 5, 20)
	b.LastOffsetDelta = b.NumRecords - 1
	b.FirstTimestamp = firstTimestamp + e.Int64N(timeSpan/10)*10
	for at := range b.NumRecords {
		record := kmsg.Record{OffsetDelta: at, Key: e.bytes(), Value: e.bytes()}
		if at > 0 {
			record.TimestampDelta64 = (e.Int64N(10) - 3) * 10
		}
		if e.chance(20) {
			record.Headers = []kmsg.Header{{Key: pick(e, "", "h"), Value: e.bytes()}}
		}
		b.MaxTimestamp = max(b.MaxTimestamp, b.FirstTimestamp+record.TimestampDelta64)
		b.records = append(b.records, record)
	}
	return b
}

func (e *episode) bytes() []byte {
	if e.chance(15) {
		return nil
	}
	return bytes.Repeat([]byte{byte('a' + e.IntN(26))}, pick(e, 0, 1, 10, 10, 200))
}

// spoil makes one thing about the batch wrong or rare.
func (e *episode) spoil(b *batch) {
	cut := func(data []byte) []byte { return data[:len(data)-1] }
	shift := func(ms int64) { b.FirstTimestamp, b.MaxTimestamp = b.FirstTimestamp+ms, b.MaxTimestamp+ms }
	type flaw struct {
		note  string
		apply func()
	}
	chosen := pick(e,
		flaw{"wrong checksum", func() { b.damageWhole = func(data []byte) []byte { data[checksumAt]++; return data } }},
		flaw{"cut batch", func() { b.damageWhole = cut }},
		flaw{"no batch", func() { b.damageWhole = func([]byte) []byte { return []byte{} } }},
		flaw{"two batches", func() { b.damageWhole = func(data []byte) []byte { return slices.Concat(data, data) } }},
		flaw{"cut record", func() { b.damagePlain = cut }},
		flaw{"bytes after the records", func() { b.damagePlain = func(data []byte) []byte { return append(data, 0) } }},
		flaw{"not compressed as declared", func() {
			b.Attributes = 1 + int16(e.IntN(zstd))
			b.damagePacked = func([]byte) []byte { return bytes.Repeat([]byte{0xff}, 30) }
		}},
		flaw{"unknown codec", func() { b.Attributes = 5 }},
		flaw{"unknown format", func() { b.Magic = 3 }},
		flaw{"count too high", func() { b.NumRecords++; b.LastOffsetDelta++ }},
		flaw{"count too low", func() { b.NumRecords--; b.LastOffsetDelta-- }},
		flaw{"wrong last offset", func() { b.LastOffsetDelta++ }},
		flaw{"wrong offset of a record", func() { b.records[0].OffsetDelta = 7 }},
		flaw{"base offset not 0", func() { b.FirstOffset = 5 }},
		flaw{"leader epoch set", func() { b.PartitionLeaderEpoch = 9 }},
		flaw{"wrong largest timestamp", func() { b.MaxTimestamp += pick[int64](e, -500, 500) }},
		flaw{"timestamp far ahead", func() { shift((24 * time.Hour).Milliseconds()) }},
		flaw{"marked as log append time", func() { b.Attributes |= logAppendTimeBit }},
		flaw{"control batch", func() { b.Attributes |= controlBit }},
		flaw{"transactional batch", func() { b.Attributes |= transactionalBit }},
		flaw{"too large", func() { b.Attributes, b.records[0].Value = 0, make([]byte, 1<<20+100) }},
	)
	e.note(chosen.note)
	chosen.apply()
}

func (b *batch) encode(s *side) []byte {
	damaged := func(damage func([]byte) []byte, data []byte) []byte {
		if damage == nil {
			return data
		}
		return damage(data)
	}
	header := b.RecordBatch
	if b.producer != "" {
		header.ProducerID = s.producers[b.producer]
	}
	for _, record := range b.records {
		// The length 0 takes one byte.
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		header.Records = record.AppendTo(header.Records)
	}
	header.Records = damaged(b.damagePlain, header.Records)
	if codec := b.Attributes & 7; codec >= 1 && codec <= zstd {
		header.Records, _ = compressors[codec].Compress(new(bytes.Buffer), header.Records)
	}
	header.Records = damaged(b.damagePacked, header.Records)
	data := header.AppendTo(nil)
	binary.BigEndian.PutUint32(data[lengthAt:], uint32(len(data)-lengthEnd))
	binary.BigEndian.PutUint32(data[checksumAt:], crc32.Checksum(data[attributesAt:], castagnoli))
	return damaged(b.damageWhole, data)
}

// addBatches leaves out a partial batch at the end, as clients do. Of Kafka's it also leaves out the aborted ones, which polyraft
// does not send, and expects an abort marker in the place of a last one.
func (f *flattener) addBatches(prefix string, data []byte, at place) {
	var withheld *kmsg.RecordBatch
	for len(data) >= lengthEnd {
		size := lengthEnd + int(binary.BigEndian.Uint32(data[lengthAt:]))
		var b kmsg.RecordBatch
		if size > len(data) || b.ReadFrom(data[:size]) != nil {
			break
		}
		if f.side == f.episode.sides[0] && f.isAborted(b) {
			withheld = &b
		} else {
			withheld = nil
			f.addBatch(prefix, b, uint32(b.CRC) == crc32.Checksum(data[attributesAt:size], castagnoli), at)
		}
		data = data[size:]
	}
	if withheld != nil {
		f.addBatch(prefix, markerFor(*withheld), true, at)
	}
}

func (f *flattener) addBatch(prefix string, b kmsg.RecordBatch, isIntact bool, at place) {
	f.fields[fmt.Sprintf("%sBatches[%d]", prefix, b.FirstOffset)] = fmt.Sprintf(
		"(%d records to +%d, attributes %d, %s to %s, epoch %s, producer %s/%d/%d, content %08x, intact %t, aborted %t)",
		b.NumRecords, b.LastOffsetDelta, b.Attributes, timeName(b.FirstTimestamp), timeName(b.MaxTimestamp),
		f.side.epochName(b.PartitionLeaderEpoch, at), f.side.producerName(b.ProducerID), b.ProducerEpoch, b.FirstSequence,
		crc32.ChecksumIEEE(b.Records), isIntact, f.isAborted(b))
}

func markerFor(b kmsg.RecordBatch) kmsg.RecordBatch {
	abort := kmsg.Record{Length: 16, Key: make([]byte, 4), Value: make([]byte, 6)}
	b.FirstOffset, b.LastOffsetDelta = b.FirstOffset+int64(b.LastOffsetDelta), 0
	b.Attributes, b.FirstTimestamp, b.FirstSequence = transactionalBit|controlBit, b.MaxTimestamp, -1
	b.NumRecords, b.Records = 1, abort.AppendTo(nil)
	return b
}

// isAborted takes the batches in their order, as a consumer does.
func (f *flattener) isAborted(b kmsg.RecordBatch) bool {
	has := func(it kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		return it.ProducerID == b.ProducerID && it.FirstOffset <= b.FirstOffset
	}
	if b.Attributes&controlBit != 0 {
		f.aborts = slices.DeleteFunc(slices.Clone(f.aborts), has)
	}
	return slices.ContainsFunc(f.aborts, has)
}
