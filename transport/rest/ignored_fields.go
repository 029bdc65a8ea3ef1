package rest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file warns about members and parameters of requests that have no effect; see [request.Warn].

// longestNameInWarning limits the length of a name that a warning repeats, in bytes.
const longestNameInWarning = 100

// warn reports that a part of a request has no effect.
func (s *server) warn(r *http.Request, texts ...string) {
	for i := range texts {
		texts[i] = r.Pattern + ": " + texts[i]
	}
	s.calls.Warn(r.Context(), texts...)
}

// decodesExactly decodes a body, and reports whether it is a single JSON value without unknown members.
func decodesExactly(body []byte, into any) bool {
	in := json.NewDecoder(bytes.NewReader(body))
	in.DisallowUnknownFields()
	if in.Decode(into) != nil {
		return false
	}
	_, err := in.Token()
	return err == io.EOF
}

// warnOfUnknownMembers warns about the members of a valid JSON object for which the struct that into points to has no
// field. Of the unknown members in nested objects, it finds only the first.
func (s *server) warnOfUnknownMembers(r *http.Request, body []byte, into any) {
	first, found := findUnknownMember(body, into)
	if !found {
		return
	}
	var members map[string]json.RawMessage
	_ = json.Unmarshal(body, &members) // decode has already parsed it
	known := memberNamesOf(reflect.TypeOf(into).Elem())
	var texts []string
	if _, ok := members[first]; !ok {
		texts = append(texts, fmt.Sprintf("the unknown field %q has no effect", input.Cut(first, longestNameInWarning)))
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		if !slices.ContainsFunc(known, func(k string) bool { return strings.EqualFold(k, name) }) && len(texts) < maxNamesInWarnings {
			name = input.Cut(name, longestNameInWarning)
			texts = append(texts, fmt.Sprintf("the unknown field %q has no effect%s", name, request.Suggestion(name, known)))
		}
	}
	s.warn(r, texts...)
}

// maxNamesInWarnings limits how many unknown names of a request are compared with the known ones.
const maxNamesInWarnings = 20

// queryKey is the context key of the [query] of a request that has parameters.
type queryKey struct{}

// warnOfIgnoredParameters warns about the parameters of a request that its handler has not read completely.
func (s *server) warnOfIgnoredParameters(r *http.Request, q *query) {
	// SDKs can send these parameters. They only select details of the answer that Limpet always or never has.
	harmless := []string{"include_num_pages", "includeOperators", "includeOrchestratorEvents"}
	known, texts := slices.Sorted(maps.Keys(q.isList)), q.warnings
	for _, name := range slices.Sorted(maps.Keys(q.values)) {
		values := q.values[name]
		switch isList, wasRead := q.isList[name]; {
		case len(texts) >= maxNamesInWarnings, slices.Contains(harmless, name):
		case !wasRead:
			name = input.Cut(name, longestNameInWarning)
			texts = append(texts, fmt.Sprintf("the parameter %q has no effect%s", name, request.Suggestion(name, known)))
		case !isList && len(slices.Compact(slices.Clone(values))) > 1:
			texts = append(texts, fmt.Sprintf("the parameter %q has several values, and only the first counts", name))
		}
	}
	s.warn(r, texts...)
}

// warnOfUnknownWorkflows warns if the handler has read a parameter that selects a workflow which isn't registered.
func (s *server) warnOfUnknownWorkflows(r *http.Request, q *query, tenant state.TenantID) {
	for _, name := range []string{"workflow_ids", "workflowIds", "workflowId", "workflows"} {
		if _, wasRead := q.isList[name]; wasRead {
			ids, _ := input.IDs[state.WorkflowID](name, q.list(name)) // the handler has checked the IDs that it uses
			request.WarnOfUnknownWorkflowIDs(r.Context(), s.Backend.View(), tenant, ids...)
		}
	}
	if _, wasRead := q.isList["workflowName"]; wasRead {
		request.WarnOfUnknownWorkflow(r.Context(), s.Backend.View(), tenant, q.text("workflowName"))
	}
}

// addWarnings returns an answer with the warnings from the headers as its member "warnings", because most tools show
// only the body. It returns other answers than structs unchanged: clients don't expect this member in a map.
func addWarnings(answer any, header http.Header) any {
	warnings := header.Values(limpetv1.HeaderWarning)
	if len(warnings) == 0 || reflect.Indirect(reflect.ValueOf(answer)).Kind() != reflect.Struct {
		return answer
	}
	var members map[string]json.RawMessage
	body, err := json.Marshal(answer)
	if err != nil || json.Unmarshal(body, &members) != nil {
		return answer
	}
	members["warnings"], _ = json.Marshal(warnings) // can't fail for strings
	return members
}
