package call

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// uploadPartSize is the size of the parts of an upload in bytes. Each part is a command, and other commands can come
// between them.
const uploadPartSize = 512 << 10

// TopicName is the full name of a topic.
type TopicName struct {
	Tenant          state.TenantID
	Namespace, Name string
}

// ID returns the ID of the topic in the state.
func (n TopicName) ID() state.TopicID { return state.PublishedTopicID(n.Tenant, n.Namespace, n.Name) }

// TopicOf checks the topic of a request, and returns its name in the caller's tenant.
func TopicOf(ctx context.Context, r interface {
	GetNamespace() string
	GetTopic() string
},
) (TopicName, error) {
	tenant, err := Tenant(ctx)
	if err != nil {
		return TopicName{}, err
	}
	if err := input.OptionalName("namespace", r.GetNamespace()); err != nil {
		return TopicName{}, err
	}
	return TopicName{tenant, r.GetNamespace(), r.GetTopic()}, input.Name("topic", r.GetTopic())
}

// SearchTopics calls visit for the topics of a tenant whose name or namespace contains a text, ordered by namespace and
// name, until visit returns false.
func SearchTopics(ctx context.Context, v state.View, tenant state.TenantID, text string, visit func(*state.Topic) bool) error {
	for x := range v.PublishedTopics(tenant) {
		if err := cpubudget.Yield(ctx); err != nil {
			return err
		}
		namespace, name := x.Name()
		if (strings.Contains(name, text) || strings.Contains(namespace, text)) && !visit(x) {
			break
		}
	}
	return nil
}

// Upload stores a payload for a later message, and returns its reference. size is about the size of the payload in
// bytes, or negative if it is unknown.
func (d *Cluster) Upload(ctx context.Context, tenant state.TenantID, payload io.Reader, size int64) (string, error) {
	id, err := NewID()
	if err != nil {
		return "", err
	}
	for part := int64(1); ; part++ {
		data, err := io.ReadAll(io.LimitReader(payload, uploadPartSize))
		switch {
		case err != nil:
			return "", fmt.Errorf("%w: %w", ErrUploadUnread, err)
		case len(data) == 0 && part == 1:
			return "", input.Invalid("payload", "", "must have at least one byte", "")
		case len(data) == 0:
			return id, nil
		}
		size -= int64(len(data))
		res, err := d.Propose(ctx, "upload a payload", &limpetv1.Command{Kind: &limpetv1.Command_UploadPayload{
			UploadPayload: &limpetv1.UploadPayload{TenantId: string(tenant), UploadId: id, Part: part, Data: data, Remaining: max(size, 0)},
		}})
		if err != nil {
			return "", err
		}
		id = res.IDs[0] // if the caller has repeated its request ID, this is the upload of the first call
	}
}

// ErrUploadUnread is part of the error of [Cluster.Upload] if the payload could not be read.
var ErrUploadUnread = errors.New("the upload is incomplete")

// Payload returns the parts of an uploaded payload. The caller must not change them.
func (d *Cluster) Payload(ctx context.Context, tenant state.TenantID, reference string) (parts [][]byte, err error) {
	// A node that is behind may have only the first parts. It has all of them if it knows a message with the reference.
	view := d.Backend.View()
	upload, ok := fsm.FindUpload(view, tenant, reference)
	if !ok || upload.References == 0 {
		if err := d.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
		view = d.Backend.View()
		if upload, ok = fsm.FindUpload(view, tenant, reference); !ok {
			return nil, refusal.New(fsm.CodeNotFound, "ref", reference, cause.Because(cause.UploadUnknown, fsm.UploadTimeout.String()))
		}
	}
	for c := range view.Messages(upload, 0) {
		parts = append(parts, c.Message)
	}
	return parts, nil
}
