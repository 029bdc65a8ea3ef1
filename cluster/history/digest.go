package history

import (
	"encoding/binary"

	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// spanBits determines the spans of cluster time for which the index stores digests. A span has about 17 s.
	spanBits = 34
	// maxParts limits the parts into which one comparison divides a range.
	maxParts = 64
)

// digest describes a set of records by their positions. Nodes compare digests to find the records that they lack.
type digest struct{ count, hash uint64 }

func digestOf(p state.RunEnd) digest { return digest{1, hashPosition(p)} }

func (d *digest) add(other digest) { d.count, d.hash = d.count+other.count, d.hash^other.hash }

// hashPosition is FNV-1a, followed by the finalizer of SplitMix64. Files and other nodes depend on the result, so it
// must never change.
func hashPosition(p state.RunEnd) uint64 {
	h := 0xcbf29ce484222325 ^ uint64(p.At)*0x9e3779b97f4a7c15
	for i := range len(p.Run) {
		h = (h ^ uint64(p.Run[i])) * 0x100000001b3
	}
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// spanKey returns the key in digestsBucket of the span that contains a time.
func spanKey(at state.Instant) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(spanStart(at)))
}

func spanStart(at state.Instant) state.Instant { return at >> spanBits << spanBits }

func encodeDigest(d digest) []byte {
	return seal(binary.AppendUvarint(binary.AppendUvarint(newValue(16), d.count), d.hash))
}

func decodeDigest(value []byte) (digest, error) {
	d := decoderOf(value)
	out := digest{d.unsigned(), d.unsigned()}
	return out, d.err()
}

// timeRange contains the cluster times from from up to, but not including, to.
type timeRange struct{ from, to state.Instant }

func (r timeRange) contains(at state.Instant) bool { return r.from <= at && at < r.to }

// shift returns the width of the parts for a comparison, as a power of two. The parts of a long range consist of whole
// spans, so that their digests need no rows.
func (r timeRange) shift() (shift uint32) {
	if r.to-r.from > 1<<spanBits {
		shift = spanBits
	}
	for r.countParts(shift) > maxParts {
		shift++
	}
	return shift
}

func (r timeRange) countParts(shift uint32) int64 { return int64((r.to-1)>>shift-r.from>>shift) + 1 }

// part returns the i-th part of the range.
func (r timeRange) part(i int, shift uint32) timeRange {
	start := (r.from>>shift + state.Instant(i)) << shift
	return timeRange{max(start, r.from), start + min(1<<shift, r.to-start)}
}

// digests returns the digest of each part of a range, including the records of runs that have ended again later.
func (s *Store) digests(r timeRange, shift uint32) ([]digest, error) {
	parts := make([]digest, r.countParts(shift))
	add := func(at state.Instant, d digest) { parts[at>>shift-r.from>>shift].add(d) }
	files, unwritten := s.snapshot()
	defer files.close()
	for _, record := range files.relate(unwritten).records {
		if p := state.EndOf(record.run.Run); !record.hasRow && r.contains(p.At) {
			add(p.At, digestOf(p))
		}
	}
	for i := range files.readers {
		f := files.reader(i)
		// The stored digests cover whole spans of indexed records. The rest of the range needs rows.
		stored := timeRange{spanStart(max(r.from, f.unindexedUpTo.At+1) + 1<<spanBits - 1), spanStart(r.to)}
		if shift < spanBits || f.unindexedUpTo == maxPosition() || stored.from >= stored.to {
			stored = timeRange{r.to, r.to}
		}
		f.visitDigests(stored, add)
		for _, rest := range []timeRange{{r.from, stored.from}, {stored.to, r.to}} {
			files.visitRange(i, rest, func(e *entry) { add(e.End.At, digestOf(e.End)) })
		}
	}
	return parts, files.err()
}
