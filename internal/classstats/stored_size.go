package classstats

import (
	"context"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
)

// keysPerYield is the number of stored keys after which other calls can use the processor.
const keysPerYield = 1024

// StoredSize describes the stored keys of a class.
type StoredSize struct {
	Keys, Bytes int
	Largest     TopKeys
}

// StoredSizes reads all stored keys of a tenant, and returns their sizes by class.
func StoredSizes(ctx context.Context, v state.View, tenant state.TenantID) (map[string]*StoredSize, error) {
	sizes, reads := map[string]*StoredSize{}, 0
	for k := range v.StoredKeys(state.KeyID(tenant+"/"), "") {
		if reads++; reads%keysPerYield == 0 {
			if err := cpubudget.Yield(ctx); err != nil {
				return nil, err
			}
		}
		class, bytes := k.ID.Space(), k.Size()
		size := sizes[class]
		if size == nil {
			size = &StoredSize{}
			sizes[class] = size
		}
		size.Keys++
		size.Bytes += bytes
		size.Largest.Offer(RankedKey{Key: k.ID, Score: int64(bytes)})
	}
	return sizes, nil
}
