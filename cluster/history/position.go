package history

import (
	"cmp"
	"encoding/binary"
	"math"

	"github.com/limpet-dev/limpet/fsm/state"
)

// maxPosition returns a position after every run. The position of a record is its place in the order in which runs
// leave the state: by the time of their end, then by id.
func maxPosition() state.RunEnd { return state.RunEnd{At: math.MaxInt64} }

func comparePositions(a, b state.RunEnd) int {
	if a.At != b.At {
		return cmp.Compare(a.At, b.At)
	}
	return cmp.Compare(a.Run, b.Run)
}

func laterOf(a, b state.RunEnd) state.RunEnd {
	if a.Before(b) {
		return b
	}
	return a
}

// keyOf encodes a position as a key of a file. Keys sort like positions.
func keyOf(p state.RunEnd) []byte {
	b := make([]byte, 8, 8+len(p.Run))
	binary.BigEndian.PutUint64(b, uint64(p.At))
	return append(b, p.Run...)
}

func decodePosition(key []byte) state.RunEnd {
	if len(key) < 8 {
		return state.RunEnd{}
	}
	return state.RunEnd{At: state.Instant(binary.BigEndian.Uint64(key)), Run: state.RunID(key[8:])}
}

// bound is the upper end of a range of positions.
type bound struct {
	end         state.RunEnd
	isInclusive bool
}

func before(p state.RunEnd) bound { return bound{end: p} }

func upTo(p state.RunEnd) bound { return bound{end: p, isInclusive: true} }

func (b bound) contains(p state.RunEnd) bool { return p.Before(b.end) || (b.isInclusive && p == b.end) }

// limitedTo returns the part of the range that is not after p.
func (b bound) limitedTo(p state.RunEnd) bound {
	if b.contains(p) {
		return upTo(p)
	}
	return b
}
