package fsm

import (
	"strconv"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
)

type (
	// Refusal is the reason why the state machine refuses a command. It implements error.
	Refusal = refusal.Refusal //nolint:errname // package refusal has chosen this name
	// Code is the kind of a refusal.
	Code = refusal.Code
)

// These are the codes of package refusal, which documents them.
const (
	CodeNone        = refusal.None
	CodeInvalid     = refusal.Invalid
	CodeNotFound    = refusal.NotFound
	CodeConflict    = refusal.Conflict
	CodeStale       = refusal.Stale
	CodeUnsupported = refusal.Unsupported
	CodeExhausted   = refusal.Exhausted
	CodeBusy        = refusal.Busy
	CodeFenced      = refusal.Fenced
	CodeDenied      = refusal.Denied
	CodeExpired     = refusal.Expired
)

const (
	maxTextBytes   = refusal.MaxText
	maxQuotedValue = refusal.MaxGot
)

// refuse returns a refusal. field is the wrong argument of the request, and got is its value. args are the values in
// the sentence that explains why.
func refuse(code Code, field, got string, why cause.Code, args ...string) *Refusal {
	return refuseWithReason(code, field, got, cause.Because(why, args...))
}

func refuseWithReason(code Code, field, got string, why cause.Reason) *Refusal {
	return refusal.New(code, field, got, why)
}

func truncate(text string, limit int) string { return refusal.Clip(text, limit) }

func itoa[T ~int | ~int8 | ~uint8 | ~int32 | ~int64 | ~uint32 | ~uint64](v T) string {
	return strconv.FormatInt(int64(v), 10)
}

// sizeLimit contains the size of a field in a request, and the limit for it. field is the name of the field for the
// error message.
type sizeLimit struct {
	field    string
	got, max int
}

// checkSizeLimits returns a refusal for the first size that exceeds its limit, or nil.
func checkSizeLimits(why cause.Code, bounds ...sizeLimit) *Refusal {
	for _, b := range bounds {
		if b.got > b.max {
			return refuse(CodeInvalid, b.field, itoa(b.got), why, itoa(b.max))
		}
	}
	return nil
}
