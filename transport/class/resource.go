package class

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strconv"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file serves the workers whose classes have a resource. fsm/class_resource.go has the rules.

var resourceNamePattern = regexp.MustCompile(`^\w{1,` + strconv.Itoa(limpetv1.MaxResourceNameBytes) + `}$`)

// ClaimResource asks for the amount of a key that the calling worker holds.
func (s *Service) ClaimResource(ctx context.Context, r *limpetv1.ClaimResourceRequest) (*limpetv1.ClaimResourceResponse, error) {
	key := r.GetKey()
	if err := cmp.Or(checkFencedKey(key), input.Range("amount", r.GetAmount(), 1, limpetv1.MaxAmount)); err != nil {
		return nil, err
	}
	w, err := s.ownWorker(ctx, r.GetWorkerId(), feature.Resources)
	if err != nil {
		return nil, err
	}
	by := request.Caller(ctx)
	res, err := s.Cluster.Propose(ctx, "claim a resource", &limpetv1.Command{Kind: &limpetv1.Command_ClaimResource{ClaimResource: &limpetv1.ClaimResource{
		TenantId: string(w.Tenant), WorkerId: string(w.ID), Space: key.GetSpace(), Key: key.GetKey(), Fence: key.GetFence(), Amount: r.GetAmount(),
		Token: by.Token, Incarnation: by.Incarnation,
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.ClaimResourceResponse{IsStale: res.Ignored}, nil
}

// checkResourceOptions returns an error if the class c declares an invalid resource, or one before all nodes support resources. earlier
// contains other classes of the same worker.
func checkResourceOptions(d *call.Cluster, prefix string, c *limpetv1.WorkerClass, earlier []*limpetv1.WorkerClass) error {
	r := c.GetResource()
	switch {
	case r == nil:
		return nil
	case len(r.ProtoReflect().GetUnknown()) > 0:
		return input.Invalid(prefix+"space", c.GetSpace(), "has an option of its resource that this version doesn't know", "upgrade the nodes")
	case !resourceNamePattern.MatchString(r.GetName()):
		return input.Invalid(prefix+"resource.name", r.GetName(), fmt.Sprintf("must have 1 to %d ASCII letters, digits and underscores", limpetv1.MaxResourceNameBytes), "")
	}
	if err := input.Range(prefix+"resource.total", r.GetTotal(), 0, limpetv1.MaxAmount); err != nil {
		return err
	}
	for _, other := range earlier {
		if shared := other.GetResource(); shared.GetName() == r.GetName() && shared.GetTotal() != r.GetTotal() {
			want := fmt.Sprintf("must be %d, because the class %q has the same resource", shared.GetTotal(), other.GetSpace())
			return input.Invalid(prefix+"resource.total", strconv.FormatInt(r.GetTotal(), 10), want, "")
		}
	}
	if err := d.Require(feature.Resources); err != nil {
		return fmt.Errorf("class %q: %w", c.GetSpace(), err)
	}
	return nil
}
