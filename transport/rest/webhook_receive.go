package rest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

// maxWebhookLookups limits how often per second a node asks the leader for webhooks that it does not know.
const maxWebhookLookups = 20

// webhookAnswer is the answer to a request to a webhook. It contains neither the payload nor the runs that the event
// started, because the webhook may have added data to the payload that is not meant for the caller.
type webhookAnswer struct {
	Message   string        `json:"message,omitempty"`
	Event     *webhookEvent `json:"event,omitempty"`
	Challenge string        `json:"challenge,omitempty"`
}

type webhookEvent struct {
	Metadata resourceMeta `json:"metadata"`
	Tenant   string       `json:"tenantId"`
	Key      string       `json:"key"`
	Scope    string       `json:"scope,omitempty"`
	SeenAt   time.Time    `json:"seenAt"`
	Summary  eventSummary `json:"workflowRunSummary"`
	Webhook  string       `json:"triggeringWebhookName"`
}

// receiveWebhook handles requests that other services send to webhooks. These services have no token, so the request
// must prove its origin with a signature or another secret.
func (s *server) receiveWebhook(w http.ResponseWriter, r *http.Request) {
	out, why, err := s.createWebhookEvent(r)
	if why != "" {
		s.Metrics.WebhookRefused(string(why))
	}
	switch {
	case err != nil:
		s.sendError(w, r, err)
	case out == nil: // status 200 and not 204, because some senders, such as Linear, would repeat the message otherwise
		w.WriteHeader(http.StatusOK)
	default:
		s.writeJSON(w, http.StatusOK, out)
	}
}

// createWebhookEvent creates an event from a request, or returns the reason why it doesn't. The order of its steps limits how much
// work a stranger can cause, and how much the answer reveals.
func (s *server) createWebhookEvent(r *http.Request) (*webhookAnswer, webhooks.Reason, error) {
	if why := s.Outside(); why != "" {
		return nil, webhooks.EventRefused, apierror.Unavailable("%s", why)
	}
	tenant, name, now := state.TenantID(strings.ToLower(r.PathValue("tenant"))), r.PathValue("webhook"), time.Now()
	if !s.webhookLimits.Allow(string(tenant), name, now) {
		return nil, webhooks.TooMany, &httpError{http.StatusTooManyRequests, "too many requests to this webhook; send fewer, or try again later"}
	}
	x, err := s.findCalledWebhook(r, tenant, name)
	if err != nil {
		return nil, webhooks.Unknown, err
	}
	out, no, err := s.handleKnownWebhook(r, tenant, x, now)
	switch {
	case no != nil:
		s.Logger.Warn("refused webhook request", "tenant", tenant, "webhook", name, "reason", no.Reason, "from", r.RemoteAddr)
		if no.Err == nil {
			err = &httpError{http.StatusForbidden, "the signature or the credentials of the request are not valid for this webhook"}
			return nil, no.Reason, err
		}
		return nil, no.Reason, no.Err
	case err != nil:
		s.Logger.Warn("failed to push webhook event", "tenant", tenant, "webhook", name, "error", apierror.ErrorForLog(err), "from", r.RemoteAddr)
		return nil, webhooks.EventRefused, err
	}
	return out, "", nil
}

// findCalledWebhook returns the webhook that a request is for. An unknown tenant causes the same steps and the same
// answer as an unknown webhook, so that strangers can't find out which tenants exist.
func (s *server) findCalledWebhook(r *http.Request, tenant state.TenantID, name string) (*trigger.Webhook, error) {
	x, ok := call.FindWebhook(s.Backend.View(), tenant, name)
	if !ok && s.webhookLookups.Allow() { // ask the leader, because the webhook may have just been created through another node; the limiter protects the leader from strangers
		if err := s.calls.WaitUpToDate(r.Context()); err != nil {
			return nil, err
		}
		x, ok = call.FindWebhook(s.Backend.View(), tenant, name)
	}
	if !ok {
		return nil, &httpError{http.StatusNotFound, "no such webhook"}
	}
	return x, nil
}

// maxWebhookBodySize limits the body of a request to a webhook, in bytes. If the payload is encoded as a form, the body can
// be three times as large as the payload.
func (s *server) maxWebhookBodySize() int64 { return 3*int64(s.MaxMessage) + envelopeSize }

// maxUnverifiedBytes limits the total size, in bytes, of the request bodies whose origin is not verified yet. With
// a large max-message, the limit is two of the largest bodies instead.
const maxUnverifiedBytes = 64 << 20

// handleKnownWebhook handles a request to an existing webhook.
func (s *server) handleKnownWebhook(r *http.Request, tenant state.TenantID, x *trigger.Webhook, now time.Time) (*webhookAnswer, *webhooks.Refusal, error) {
	c := &webhooks.Call{Header: r.Header, At: now}
	challenge, no := s.readVerifiedBody(r, x, c)
	if no != nil {
		return nil, no, nil
	}
	if challenge != "" {
		return &webhookAnswer{Challenge: challenge}, nil, nil
	}
	netlimit.FromContext(r.Context()).MarkAuthenticated(fairshare.Group{Key: tenant}, fairshare.Group{Key: x.ID})
	cpubudget.SetCaller(r.Context(), cpubudget.Caller{Tenant: string(tenant)}) // until now, the work was charged to the client's network
	e, no := c.Event(r.Context(), x)
	if no != nil {
		return nil, no, nil
	}
	return s.pushWebhookEvent(r, tenant, x, e, now)
}

// readVerifiedBody reads the body of a request and verifies the request's origin. If the request is a challenge, it returns
// the text with which to answer: Slack sends an unsigned challenge to a new address before it signs anything.
func (s *server) readVerifiedBody(r *http.Request, x *trigger.Webhook, c *webhooks.Call) (challenge string, no *webhooks.Refusal) {
	secret, _, err := webhooks.DecryptSecret(s.Keys, x)
	if err != nil {
		return "", &webhooks.Refusal{Reason: webhooks.UndecryptableSecret, Err: apierror.Unavailable("this node cannot decrypt the secret of the webhook; an operator must create the webhook again")}
	}
	if no = c.AuthenticateHeader(x, secret); no != nil {
		return "", no
	}
	body, release, no := s.readUnverifiedBody(r)
	defer release()
	if no != nil {
		return "", no
	}
	c.Body = body
	if err := cpubudget.Acquire(r.Context()); err != nil { // the signature and the expressions are expensive
		return "", &webhooks.Refusal{Reason: webhooks.TooMany, Err: err}
	}
	if text, ok := c.Challenge(x); ok {
		return text, nil
	}
	return "", c.Authenticate(x, secret)
}

// readUnverifiedBody reads the body of a request whose signature is not checked yet. All such bodies together are limited
// to [maxUnverifiedBytes]. readUnverifiedBody reserves memory only as the bytes arrive, so that a caller can't keep others
// out with a large Content-Length. The caller must call release when the signature is checked.
func (s *server) readUnverifiedBody(r *http.Request) (body []byte, release func(), no *webhooks.Refusal) {
	const step = 1 << 20
	reserved, next := int64(0), int64(step)
	if n := r.ContentLength; n >= 0 {
		next = min(n, step)
	}
	release = func() { s.unverifiedBodies.Release(reserved) }
	if r.ContentLength > s.maxWebhookBodySize() {
		s.Metrics.Oversized.Inc()
		return nil, release, newTooLargeRefusal("body", s.maxWebhookBodySize())
	}
	from := http.MaxBytesReader(nil, r.Body, s.maxWebhookBodySize())
	var all bytes.Buffer
	for {
		if !s.unverifiedBodies.TryAcquire(next) {
			return nil, release, &webhooks.Refusal{Reason: webhooks.TooMany, Err: apierror.Unavailable("this node is receiving too many webhook requests at once; send the request again")}
		}
		reserved, next = reserved+next, step
		_, err := io.CopyN(&all, from, reserved-int64(all.Len())+1) // one more byte shows whether the body goes on
		if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
			s.Metrics.Oversized.Inc()
			return nil, release, newTooLargeRefusal("body", s.maxWebhookBodySize())
		}
		if errors.Is(err, io.EOF) {
			return all.Bytes(), release, nil
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, release, &webhooks.Refusal{Reason: webhooks.TooMany, Err: errBodyTooSlow}
		}
		if err != nil {
			return nil, release, &webhooks.Refusal{Reason: webhooks.InvalidBody, Err: input.Invalid("body", "", "could not be read", "")}
		}
	}
}

func newTooLargeRefusal(what string, limit int64) *webhooks.Refusal {
	return &webhooks.Refusal{Reason: webhooks.TooLarge, Err: &httpError{http.StatusRequestEntityTooLarge, fmt.Sprintf("the %s is larger than %d bytes; send less", what, limit)}}
}

// pushWebhookEvent pushes the event of a request to the cluster. If the sender repeats a message, pushWebhookEvent finds the
// first event and creates no second one.
func (s *server) pushWebhookEvent(r *http.Request, tenant state.TenantID, x *trigger.Webhook, e *webhooks.Event, now time.Time) (*webhookAnswer, *webhooks.Refusal, error) {
	if len(e.Payload) > s.MaxMessage {
		return nil, newTooLargeRefusal("payload", int64(s.MaxMessage)), nil
	}
	view := s.Backend.View()
	kept := func(id string) bool { _, ok := view.Event(id); return ok }
	lasting := e.Delivery != "" && view.Has(feature.DeliveryRecords)
	id, err := e.ID(x, now, lasting, kept, call.NewID)
	if err != nil {
		return nil, nil, err
	}
	ctx := request.WithID(r.Context(), "webhook "+x.ID, &auth.Claims{Tenant: tenant}, e.Delivery)
	_, err = s.eventPusher().Push(ctx, &limpetv1.PushEvents{
		TenantId: string(tenant), Webhook: x.Name, WebhookId: x.ID,
		Events: []*limpetv1.Event{{Id: id, Key: e.Key, Scope: e.Scope, Payload: e.Payload, Wall: now.UnixNano(), Delivery: lasting}},
	})
	if err != nil || x.Quiet {
		return nil, nil, err
	}
	if earlier, ok := s.Backend.View().Delivery(tenant, id); ok && lasting {
		id = earlier
	}
	return &webhookAnswer{Message: "ok", Event: &webhookEvent{
		Metadata: newResourceMeta(id, now.UnixNano(), now.UnixNano()), Tenant: string(tenant), Key: e.Key, Scope: e.Scope, SeenAt: now.UTC(), Webhook: x.Name,
	}}, nil, nil
}

func (s *server) eventPusher() *call.EventPusher {
	return &call.EventPusher{Cluster: s.calls, Metrics: s.Metrics, Logger: s.Logger, MaxMessage: s.MaxMessage}
}
