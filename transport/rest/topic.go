package rest

import (
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// payloadsPath is the end of the path for the payloads of large messages.
	payloadsPath = "/streams/payloads"
	// maxUploadBodySize allows the largest payload and the form around it.
	maxUploadBodySize = fsm.MaxUploadBytes + envelopeSize
)

type topicItem struct {
	Namespace       string    `json:"namespace"`
	Topic           string    `json:"topic"`
	CreatedAt       time.Time `json:"createdAt"`
	LastPublishedAt time.Time `json:"lastPublishedAt"`
	MessageCount    int64     `json:"messageCount"`
	StartingOffset  int64     `json:"startingOffset"`
}

type topicList struct {
	Rows           []topicItem `json:"rows"`
	Pagination     pagination  `json:"pagination"`
	RetentionHours int64       `json:"retentionHours"`
}

type payloadReference struct {
	Ref string `json:"ref"`
}

func (s *server) listTopics(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	limit, offset := q.limitAndOffset(defaultRows)
	search := q.text("search")
	if q.err != nil {
		return nil, q.err
	}
	view, total := s.Backend.View(), 0
	out := topicList{Rows: []topicItem{}, RetentionHours: int64((view.TopicAge(tenant) + time.Hour - 1) / time.Hour)}
	err := call.SearchTopics(r.Context(), view, tenant, search, func(x *state.Topic) bool {
		if total++; total > offset && len(out.Rows) < limit {
			namespace, name := x.Name()
			newest, _ := view.MessageWall(x, x.Last)
			out.Rows = append(out.Rows, topicItem{
				namespace, name, time.Unix(0, x.CreatedWall).UTC(), time.Unix(0, newest).UTC(), x.CountMessages(), x.StartAfter,
			})
		}
		return true
	})
	out.Pagination = newPagination(limit, offset, total)
	return out, err
}

// uploadPayload stores the field "payload" of a form. It passes the parts on while they arrive, so the node never holds
// a copy of the whole request.
func (s *server) uploadPayload(r *http.Request, tenant state.TenantID) (any, error) {
	if r.ContentLength > maxUploadBodySize {
		return nil, s.bodyError(&http.MaxBytesError{}, maxUploadBodySize)
	}
	form, err := r.MultipartReader()
	if err != nil {
		return nil, input.Invalid("Content-Type", r.Header.Get("Content-Type"), "must be multipart/form-data with a boundary", "")
	}
	field, err := form.NextPart()
	switch {
	case errors.Is(err, io.EOF):
		return nil, input.Invalid("body", "", `must be a form with the field "payload"`, "")
	case err != nil:
		return nil, s.bodyError(err, maxUploadBodySize)
	case field.FormName() != "payload":
		return nil, unknownMemberError(field.FormName())
	}
	ref, err := s.calls.Upload(r.Context(), tenant, field, r.ContentLength)
	if errors.Is(err, call.ErrUploadUnread) {
		return nil, s.bodyError(err, maxUploadBodySize)
	}
	if err != nil {
		// Clients send the whole body before they read the answer, and would only see a broken connection.
		_, _ = io.Copy(io.Discard, r.Body)
		return nil, err
	}
	if extra, err := form.NextPart(); err == nil {
		return nil, input.Invalid("body", extra.FormName(), `the form must have only the field "payload"`, "")
	}
	return payloadReference{ref}, nil
}

func (s *server) getPayload(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	text := q.text("ref")
	if q.err != nil {
		return nil, q.err
	}
	ref, err := input.ID("ref", text)
	if err != nil {
		return nil, err
	}
	parts, err := s.calls.Payload(r.Context(), tenant, ref)
	return binaryAnswer(parts), err
}
