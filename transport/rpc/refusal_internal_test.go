package rpc

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// wantInvalid fails the test unless err refuses the value of the field. If field is empty, err must be nil.
func wantInvalid(tb testing.TB, err error, field string) {
	tb.Helper()
	if no, ok := apierror.RefusalOf(err); field == "" && err != nil || field != "" && (!ok || no.Code != fsm.CodeInvalid || no.Field != field) {
		tb.Errorf("got the error %.300v, want one for the field %q", err, field)
	}
}
