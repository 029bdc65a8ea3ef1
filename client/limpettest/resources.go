package limpettest

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// ClaimResource grants every amount, because the fake cluster has no limit on resources.
func (s memberService) ClaimResource(_ context.Context, request *limpetv1.ClaimResourceRequest) (*limpetv1.ClaimResourceResponse, error) {
	key, res := keyName{request.GetKey().GetSpace(), request.GetKey().GetKey()}, &limpetv1.ClaimResourceResponse{}
	s.update(func() { res.IsStale = s.refuseOldFence(key, request.GetKey().GetFence()) })
	return res, nil
}
