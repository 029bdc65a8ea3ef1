package dashboard

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/grpcserver"
)

const (
	defaultMaxBodySize = 1 << 20 // bytes
	callTimeout        = 15 * time.Second
)

// adminServicePath is the path of the admin service. The dashboard's page in the browser can call only this service, so
// its requests contain only the name of the method.
const adminServicePath = "/limpet.v1.Admin/"

// serveCall handles POST /ui/call/{method}, with which the page calls a method of the admin service.
func (d *Dashboard) serveCall(w http.ResponseWriter, r *http.Request) {
	c, err := d.callerClaims(r)
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, cmp.Or(d.cfg.MaxBodySize, defaultMaxBodySize)))
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	cpubudget.SetCaller(ctx, grpcserver.BudgetCaller(c))
	if len(text) >= cpubudget.LargePayload {
		if err := cpubudget.Acquire(ctx); err != nil {
			d.writeError(w, r, err)
			return
		}
	}
	if id := r.Header.Get(limpetv1.HeaderRequestID); id != "" {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(limpetv1.HeaderRequestID, id))
	}
	answer, err := d.callJSON(ctx, c, r.PathValue("method"), text)
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	d.writeBody(w, r, http.StatusOK, answer)
}

// callJSON calls a method with a JSON request, and returns the response as JSON.
func (d *Dashboard) callJSON(ctx context.Context, c *auth.Claims, method string, request []byte) ([]byte, error) {
	m, err := d.callMethod(ctx, c, method, request)
	if err != nil {
		return nil, err
	}
	return encodeJSON(m)
}

func (d *Dashboard) callMethod(ctx context.Context, c *auth.Claims, method string, request []byte) (proto.Message, error) {
	return d.cfg.Calls.Call(ctx, c, adminServicePath+method, func(into proto.Message) error {
		if len(request) == 0 {
			return nil
		}
		if err := protojson.Unmarshal(request, into); err != nil {
			return input.Invalid("request", string(request), "must be a JSON object with the fields of "+string(into.ProtoReflect().Descriptor().Name())+": "+errorText(err), "")
		}
		return nil
	})
}

// errorText returns the text of a protojson error without its prefix, and with normal spaces. The library varies both
// between builds on purpose, so that programs don't depend on them.
func errorText(err error) string {
	text := strings.ReplaceAll(err.Error(), "\u00a0", " ")
	return strings.TrimSpace(strings.TrimPrefix(text, "proto:"))
}
