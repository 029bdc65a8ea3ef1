package runfilter

import (
	"context"
	"strconv"

	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/input"
)

// maxSearchBytes limits how many bytes of metadata one call can parse. Without a limit, a search in a few runs with
// megabytes of metadata used a processor for many seconds.
const maxSearchBytes = 128 << 20

// Search selects objects by their metadata, and counts the bytes that one call reads for this. The caller must call
// [Search.CheckLimits] before each object, and once after the last object to learn whether the result is complete.
type Search struct {
	Pairs []Pair
	AnyOf bool // select objects with at least one of the pairs, instead of all

	bytesRead int
}

// Matches reports whether the metadata matches the search. Without pairs, all metadata matches.
func (s *Search) Matches(metadata []byte) bool {
	met, read := matchPairs(metadata, s.Pairs, s.AnyOf)
	s.bytesRead += read
	return met
}

// BytesRead returns how many bytes the search has read.
func (s *Search) BytesRead() int { return s.bytesRead }

// AddCost adds a number of bytes to the cost of the search. Call it for data that the same call has read elsewhere,
// such as payloads.
func (s *Search) AddCost(bytes int) { s.bytesRead += bytes }

// CheckLimits returns an error if the search must stop. This is so if ctx has ended, if the search has read more than
// maxSearchBytes bytes, or if the node is too busy. The results are incomplete then, and must not be returned.
func (s *Search) CheckLimits(ctx context.Context) error {
	if s.bytesRead > maxSearchBytes {
		return input.Invalid("metadata", strconv.Itoa(s.bytesRead)+" bytes", "the search would read more than "+strconv.Itoa(maxSearchBytes)+" bytes of metadata",
			"add other conditions to the filter, for example a time range, states or workflows")
	}
	return cpubudget.Yield(ctx)
}
