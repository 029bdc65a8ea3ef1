package classstats

import "strings"

// maxRefusalCodes limits the memory of a [RefusalCounts], in case that a method puts IDs into its codes.
const maxRefusalCodes = 256

// Refusal identifies the calls that a method has refused with the same code of an AppError.
type Refusal struct{ Workflow, Code string }

// RefusalCounts counts refused calls. The zero value is empty.
type RefusalCounts map[Refusal]int64

// Add counts calls. It ignores a new code if there are too many.
func (c *RefusalCounts) Add(r Refusal, calls int64) {
	if *c == nil {
		*c = RefusalCounts{}
	}
	if _, isKnown := (*c)[r]; isKnown || len(*c) < maxRefusalCodes {
		r.Code = strings.Clone(r.Code) // don't keep the whole error in memory
		(*c)[r] += calls
	}
}
