package outbox

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"
)

func TestBatchesKeepTheOrderAndTheSizeLimit(t *testing.T) {
	o := New[*wrapperspb.BytesValue]()
	var put, taken []*wrapperspb.BytesValue
	for _, kib := range []int{15, 15, 15, 40, 1, 1} {
		item := wrapperspb.Bytes(make([]byte, kib<<10))
		put = append(put, item)
		o.Put(item)
	}
	var sizes []int
	for len(o.Ready()) > 0 {
		<-o.Ready()
		batch := o.Take()
		taken, sizes = append(taken, batch...), append(sizes, len(batch))
	}
	if !slices.Equal(taken, put) || !slices.Equal(sizes, []int{3, 1, 2}) {
		t.Errorf("got batches of %v items, want all items in order, in batches of 3, 1 and 2", sizes)
	}
}
