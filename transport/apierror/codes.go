// Package apierror creates the errors that clients receive, and converts them to gRPC codes, HTTP statuses and exit
// codes.
package apierror

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
)

// errorType describes how clients see a type of error.
type errorType struct {
	refusalCode fsm.Code // CodeNone for errors that are not refusals
	grpcCode    codes.Code
	httpStatus  int
	exitCode    int  // exit code of the command line; see docs/reference/cli.md
	endsStream  bool // whether a stream can end with the gRPC code; see [StreamStatus]
}

// errorTypes contains all types of errors. If several rows have the same gRPC code, the first one applies
// to errors that are not refusals.
var errorTypes = []errorType{ //nolint:gochecknoglobals // a table that is never changed
	{fsm.CodeNone, codes.OK, http.StatusOK, 0, true},
	{fsm.CodeInvalid, codes.InvalidArgument, http.StatusBadRequest, 2, true},
	{fsm.CodeNotFound, codes.NotFound, http.StatusNotFound, 3, true},
	{fsm.CodeNone, codes.Unauthenticated, http.StatusUnauthorized, 4, true},
	{fsm.CodeNone, codes.PermissionDenied, http.StatusForbidden, 4, true},
	{fsm.CodeDenied, codes.PermissionDenied, http.StatusForbidden, 4, false}, // a stream can't end with this code, because SDKs would then end the whole process, and not only the worker
	{fsm.CodeConflict, codes.FailedPrecondition, http.StatusConflict, 5, false},
	{fsm.CodeFenced, codes.FailedPrecondition, http.StatusConflict, 5, true}, // a stream can end with this code, because a replaced worker must stop for good
	{fsm.CodeNone, codes.AlreadyExists, http.StatusConflict, 5, false},
	{fsm.CodeNone, codes.Unavailable, http.StatusServiceUnavailable, 6, true},
	{fsm.CodeStale, codes.Unavailable, http.StatusConflict, 6, true}, // clients can repeat the call; package rpc answers stale reports of workers with success instead
	{fsm.CodeBusy, codes.Unavailable, http.StatusConflict, 6, true},
	{fsm.CodeNone, codes.DeadlineExceeded, http.StatusServiceUnavailable, 6, false},
	{fsm.CodeNone, codes.Canceled, http.StatusServiceUnavailable, 1, false},
	{fsm.CodeUnsupported, codes.Unimplemented, http.StatusUnprocessableEntity, 2, true}, // not HTTP status 501, because SDKs repeat a call that ends with it
	{fsm.CodeExhausted, codes.ResourceExhausted, http.StatusTooManyRequests, 1, false},
	{fsm.CodeExpired, codes.OutOfRange, http.StatusGone, 3, true},
}

// findErrorType returns the first row for which matches returns true. If there is none, it returns the type for
// internal errors.
func findErrorType(matches func(*errorType) bool) errorType {
	for i := range errorTypes {
		if matches(&errorTypes[i]) {
			return errorTypes[i]
		}
	}
	return errorType{grpcCode: codes.Unknown, httpStatus: http.StatusInternalServerError, exitCode: 1}
}

func errorTypeOfRefusal(c fsm.Code) errorType {
	return findErrorType(func(r *errorType) bool { return c != fsm.CodeNone && r.refusalCode == c })
}

func errorTypeOf(err error) errorType {
	if no, ok := RefusalOf(err); ok {
		return errorTypeOfRefusal(no.Code)
	}
	code := status.Code(Status(err))
	return findErrorType(func(r *errorType) bool { return r.grpcCode == code })
}

// HTTPStatus returns the HTTP status for an error.
func HTTPStatus(err error) int { return errorTypeOf(err).httpStatus }

// ExitCode returns the exit code of a command whose call ended with an error.
func ExitCode(err error) int { return errorTypeOf(err).exitCode }

// refusalStatus converts a refusal to a gRPC status. The message is text, for people. The details contain the reason,
// the field and its value, for programs.
func refusalStatus(no *fsm.Refusal, text string) error {
	st := status.New(errorTypeOfRefusal(no.Code).grpcCode, input.ShortenError(text))
	const most = 512 // clients limit the size of the trailers
	want, hint := no.Sentence()
	told := map[string]string{"kind": no.Code.String(), "field": no.Field, "got": no.Got, "want": want, "hint": hint}
	for name, value := range told {
		if told[name] = input.Clean(input.Cut(value, most)); value == "" {
			delete(told, name)
		}
	}
	full, err := st.WithDetails(&errdetails.ErrorInfo{Reason: no.Reason(), Domain: "limpet", Metadata: told})
	if err != nil {
		return st.Err()
	}
	return full.Err()
}

// RefusalOf returns the refusal in an error. It also converts the errors of packages input and cpubudget to refusals.
func RefusalOf(err error) (*fsm.Refusal, bool) {
	if bad, ok := errors.AsType[*input.Error](err); ok {
		return &fsm.Refusal{Code: fsm.CodeInvalid, Field: bad.Field, Got: bad.Value, Want: bad.Want, Hint: bad.Hint}, true
	}
	if busy, ok := errors.AsType[*cpubudget.BusyError](err); ok {
		return &fsm.Refusal{Code: fsm.CodeExhausted, Field: "call", Want: busy.Error(), Hint: "try again in a second, and double the wait after each failure, or use another node"}, true
	}
	return errors.AsType[*fsm.Refusal](err)
}

// ErrorForLog returns the text of an error for the log. For a refused request, the text contains the field and the reason,
// but not the value: callers may have sent an input, the name of a customer or other private data.
func ErrorForLog(err error) string {
	if no, ok := RefusalOf(err); ok {
		return no.Field + ": " + no.Reason()
	}
	return status.Convert(err).Message()
}

// Status converts the error of a unary call to the error for the client. The message of a refusal stays the same. An
// error of unknown type means that the outcome is unknown, and becomes Unavailable, so that SDKs try again.
func Status(err error) error {
	if err == nil {
		return nil
	}
	if taken, ok := errors.AsType[*CollisionError](err); ok {
		return taken.GRPCStatus().Err()
	}
	if refusal, ok := RefusalOf(err); ok {
		return refusalStatus(refusal, err.Error())
	}
	if denied, ok := errors.AsType[*auth.Error](err); ok {
		return status.Error(authErrorCode(denied.Kind), denied.Text)
	}
	if s, ok := status.FromError(err); ok {
		if text := input.ShortenError(s.Message()); text != s.Message() {
			return status.Error(s.Code(), text)
		}
		return err
	}
	if errors.Is(err, context.Canceled) {
		return status.Error(codes.Canceled, err.Error())
	}
	return status.Error(codes.Unavailable, input.ShortenError(err.Error()))
}

// StreamStatus converts the error of a stream to the error for the client. Published SDKs stop for good or reconnect in
// a tight loop if a stream ends without an error, or with most codes. So a stream ends with Unavailable, unless the
// client can never be served.
func StreamStatus(err error) error {
	s := status.Convert(Status(err))
	if errorTypeOf(err).endsStream {
		return s.Err()
	}
	return status.Error(codes.Unavailable, s.Message())
}

// unavailableError is an error after which the client can repeat the call at this node or another.
type unavailableError struct{ error }

// Unwrap returns the error with the text for the client.
func (e *unavailableError) Unwrap() error { return e.error }

// GRPCStatus implements the interface with which gRPC finds the status of an error.
func (e *unavailableError) GRPCStatus() *status.Status {
	return status.New(codes.Unavailable, e.Error())
}

// Unavailable returns an error that asks the client to repeat the call at this node or another. It formats like
// [fmt.Errorf].
func Unavailable(format string, args ...any) error {
	return &unavailableError{fmt.Errorf(format, args...)}
}

func authErrorCode(k auth.Kind) codes.Code {
	switch k {
	case auth.Unauthenticated:
		return codes.Unauthenticated
	case auth.Forbidden:
		return codes.PermissionDenied
	case auth.NotReady:
		return codes.Unavailable
	}
	return codes.Unauthenticated
}
