package rest

import (
	"encoding/json"
	"fmt"
	"net/http"

	"google.golang.org/protobuf/encoding/protojson"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// explain reports why a run, task run, pin, worker or node is in its current state. The answer is the gRPC answer in
// protobuf's JSON format.
func (s *server) explain(r *http.Request, _ state.TenantID) (any, error) {
	if s.Explain == nil {
		return nil, &fsm.Refusal{Code: fsm.CodeUnsupported, Field: "explain", Got: r.PathValue("id"), Want: "this node does not support explanations"}
	}
	e, err := s.Explain(r.Context(), &limpetv1.ExplainRequest{Id: r.PathValue("id"), Kind: newQuery(r).text("kind")})
	if err != nil {
		return nil, err
	}
	text, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode the explanation: %w", err)
	}
	return json.RawMessage(text), nil
}
