package dashboard

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/grpcserver"
)

// errorResponse is the JSON form of an error: a sentence for people, and the parts of a refusal for the page.
type errorResponse struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Reason  string `json:"reason,omitempty"`
	Field   string `json:"field,omitempty"`
	Got     string `json:"got,omitempty"`
	Want    string `json:"want,omitempty"`
	Hint    string `json:"hint,omitempty"`
}

// newErrorResponse returns the JSON form of an error, and its HTTP status.
func newErrorResponse(err error) (*errorResponse, int) {
	err = apierror.Status(err)
	st := status.Convert(err)
	out := &errorResponse{Code: st.Code().String(), Message: st.Message()}
	for _, d := range st.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			told := info.GetMetadata()
			out.Reason, out.Field, out.Got, out.Want, out.Hint = info.GetReason(), told["field"], told["got"], told["want"], told["hint"]
		}
	}
	return out, apierror.HTTPStatus(err)
}

func (d *Dashboard) writeError(w http.ResponseWriter, r *http.Request, err error) {
	told, status := newErrorResponse(err)
	if large, ok := errors.AsType[*http.MaxBytesError](err); ok {
		told.Code, told.Message, status = codes.InvalidArgument.String(), "the request exceeds the limit of "+strconv.FormatInt(large.Limit, 10)+" bytes", http.StatusRequestEntityTooLarge
	}
	if status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", strconv.Itoa(int(max(time.Second, apierror.RetryAfter(err)+time.Second-1)/time.Second)))
	}
	d.cfg.Logger.Debug("request", "method", r.Method, "path", r.URL.Path, "status", status, "error", apierror.ErrorForLog(err))
	d.writeJSON(w, r, status, told)
}

func (d *Dashboard) writeJSON(w http.ResponseWriter, r *http.Request, status int, what any) {
	text, err := json.Marshal(what)
	if err != nil {
		d.cfg.Logger.Error("failed to encode response", "path", r.URL.Path, "error", err)
		status, text = http.StatusInternalServerError, []byte(`{"code":"Internal","message":"internal error; see the log of this node"}`)
	}
	d.writeBody(w, r, status, text)
}

func (d *Dashboard) writeBody(w http.ResponseWriter, r *http.Request, status int, text []byte) {
	setSecurityHeaders(w, r)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(text, '\n')) //nolint:gosec // the body is JSON, and its Content-Type says so; an error means that the client has disconnected
}

// encodeJSON encodes a message as JSON. All fields are present, even those with default values.
func encodeJSON(m proto.Message) ([]byte, error) {
	form := protojson.MarshalOptions{EmitDefaultValues: true}
	text, err := form.Marshal(m)
	if err != nil {
		text, err = form.Marshal(grpcserver.ReplaceInvalidUTF8(m))
	}
	return text, err
}
