package transporttest

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// Error describes the error that a test expects from a call. Code is always compared, and the other fields only if
// they are set.
type Error struct {
	Code codes.Code
	// Cause is the code of the reason why the state machine refused the command.
	Cause cause.Code
	// Reason is the reason in the ErrorInfo, for errors that have no Cause.
	Reason string
	// Field and Got are the name and the value of the refused argument in the ErrorInfo.
	Field, Got string
	// Is is an error that err must wrap. An error that has crossed the network must contain its text instead.
	Is error
	// Names contains IDs, names and numbers that the message must contain. It is not for sentences.
	Names []string
}

// Invalid describes the refusal of an invalid value in a field. The message must contain the names.
func Invalid(field string, names ...string) Error {
	return Error{Code: codes.InvalidArgument, Field: field, Names: names}
}

// Unavailable describes an error that asks the client to repeat its call, for the given reason.
func Unavailable(why error, names ...string) Error {
	return Error{Code: codes.Unavailable, Is: why, Names: names}
}

// WantError fails the test unless err matches want, and reports whether it matches. err is the error of a gRPC call,
// or an error that a service would return to gRPC.
func WantError(tb testing.TB, err error, want Error) bool {
	tb.Helper()
	if want.Matches(err) {
		return true
	}
	s, info := status.Convert(apierror.Status(err)), ErrorInfo(err)
	tb.Errorf("got %s with the reason %q, the field %q and the value %q (%.500s), want %+v",
		s.Code(), info.GetReason(), info.GetMetadata()["field"], info.GetMetadata()["got"], s.Message(), want)
	return false
}

// Matches reports whether err is the described error.
func (e Error) Matches(err error) bool {
	s, info := status.Convert(apierror.Status(err)), ErrorInfo(err)
	for _, name := range e.Names {
		if !strings.Contains(s.Message(), name) {
			return false
		}
	}
	return s.Code() == e.Code &&
		(e.Is == nil || errors.Is(err, e.Is) || strings.Contains(s.Message(), e.Is.Error())) &&
		(e.Cause == "" || info.GetReason() == e.Cause.Name()) &&
		(e.Reason == "" || info.GetReason() == e.Reason) &&
		(e.Field == "" || info.GetMetadata()["field"] == e.Field) &&
		(e.Got == "" || info.GetMetadata()["got"] == e.Got)
}

// ErrorInfo returns the details that a client receives with err, or nil if there are none.
func ErrorInfo(err error) *errdetails.ErrorInfo {
	for _, detail := range status.Convert(apierror.Status(err)).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info
		}
	}
	return nil
}

// WantWarnings checks that there is one warning for each name, in the same order.
func WantWarnings(t *testing.T, what string, got []string, names ...string) {
	t.Helper()
	if !slices.EqualFunc(got, names, strings.Contains) {
		t.Errorf("%s: got the warnings %q, want warnings about %q", what, got, names)
	}
}
