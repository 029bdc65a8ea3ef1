package main

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// keyListClient is a fake client of a cluster that answers each request for keys with the same page.
type keyListClient struct {
	limpetv1.AdminClient
	page *limpetv1.ListStickyKeysResponse
}

func (c keyListClient) ListStickyKeys(context.Context, *limpetv1.ListStickyKeysRequest, ...grpc.CallOption) (*limpetv1.ListStickyKeysResponse, error) {
	return c.page, nil
}

func TestAListOfRecentKeysSaysWhichKeysItLacks(t *testing.T) {
	const empty, role, parked, more = "no keys", "role client", "--stored", "--limit"
	oneKey := []*limpetv1.StickyKeyInfo{{Name: "chat/1"}}
	for name, c := range map[string]struct {
		page *limpetv1.ListStickyKeysResponse
		want map[string]bool
	}{
		"complete":              {&limpetv1.ListStickyKeysResponse{Keys: oneKey}, nil},
		"empty":                 {&limpetv1.ListStickyKeysResponse{}, map[string]bool{empty: true}},
		"role read":             {&limpetv1.ListStickyKeysResponse{Keys: oneKey, HidesStoredKeys: true}, map[string]bool{role: true}},
		"role read, empty":      {&limpetv1.ListStickyKeysResponse{HidesStoredKeys: true}, map[string]bool{empty: true, role: true}},
		"role read, more pages": {&limpetv1.ListStickyKeysResponse{Keys: oneKey, HidesStoredKeys: true, More: true}, map[string]bool{more: true, role: true}},
		"too many parked keys":  {&limpetv1.ListStickyKeysResponse{Keys: oneKey, LacksParkedKeys: true}, map[string]bool{parked: true}},
	} {
		request := &limpetv1.ListStickyKeysRequest{Limit: 1, ByLastUse: true, Prefix: "chat/"}
		keys, note, err := listKeys(t.Context(), keyListClient{page: c.page}, request)
		if err != nil || len(keys) != len(c.page.GetKeys()) {
			t.Fatalf("%s: got %d keys and the error %v", name, len(keys), err)
		}
		for _, hint := range []string{empty, role, parked, more} {
			if strings.Contains(note, hint) != c.want[hint] {
				t.Errorf("%s: the note is %q; should it contain %q: %t", name, note, hint, c.want[hint])
			}
		}
	}
}
