package auth

import (
	"strconv"
	"testing"
)

// A caller who creates many tokens must not fill the memory of the nodes.
func TestTokenCacheIsLimited(t *testing.T) {
	v := NewVerifier(nil, nil)
	for i := range maxCachedTokens + 3 {
		for range 2 {
			v.cache(cacheKey{Issuer, strconv.Itoa(i)}, &Claims{})
		}
	}
	for i, want := range map[int]bool{0: false, 2: false, 3: true, maxCachedTokens + 2: true} {
		if (v.cached[cacheKey{Issuer, strconv.Itoa(i)}] != nil) != want {
			t.Errorf("token %d of %d is cached: %t", i, maxCachedTokens+3, !want)
		}
	}
	if len(v.cached) != maxCachedTokens || len(v.cacheOrder) != maxCachedTokens {
		t.Errorf("%d tokens are cached, and order has %d entries", len(v.cached), len(v.cacheOrder))
	}
}
