package table

import "encoding/binary"

// These constants are sizes of the cache, as powers of two. The cache begins small, because some machines are created
// for a single query. It grows with the number of misses, until it has room for the task runs of a few log entries.
const (
	minCacheBits, maxCacheBits = 6, 12
	cacheGrowthBits            = 3 // each time the cache grows, it becomes 2^3 times larger

	// hashMultiplier turns the end of an ID into an index in the cache. A multiplication by this number distributes
	// similar IDs evenly.
	hashMultiplier = 0x9e3779b97f4a7c15
)

// CachedMap is a [Trie] with a cache for the objects that were read last. Only the current state of the machine uses the
// cache. Copies of the state have no cache, because many goroutines read them, and a read can change the cache. The
// zero value is an empty map without a cache.
type CachedMap[K ~string, V any] struct {
	Trie[K, V]
	cacheOn bool
	entries []cacheEntry[K, V] // the length is a power of two
	shift   uint               // 64 minus the number of bits of an index in entries
	misses  int                // number of misses at the current size
}

// cacheEntry is an entry of the cache. An unused entry has an empty key.
type cacheEntry[K ~string, V any] struct {
	key   K
	value V
}

// EnableCache turns the cache on or off. Only a single goroutine may use a map with a cache.
func (t *CachedMap[K, V]) EnableCache(on bool) { t.cacheOn = on }

// Clone returns a copy without a cache.
func (t *CachedMap[K, V]) Clone() CachedMap[K, V] { return CachedMap[K, V]{Trie: t.Trie.Clone()} }

// Get returns the object with a key.
func (t *CachedMap[K, V]) Get(key K) (V, bool) {
	if t.Len() == 0 { // an unused table needs no cache
		var none V
		return none, false
	}
	place := t.entryFor(key)
	if place != nil && place.key == key {
		return place.value, true
	}
	v, ok := t.Trie.Get(key)
	if ok && place != nil {
		*place = cacheEntry[K, V]{key, v}
		t.misses++
	}
	return v, ok
}

// Set stores an object, and returns the object that it replaces.
func (t *CachedMap[K, V]) Set(key K, v V) (V, bool) {
	if place := t.entryFor(key); place != nil {
		*place = cacheEntry[K, V]{key, v}
	}
	return t.Trie.Set(key, v)
}

// Delete removes an object, and returns it.
func (t *CachedMap[K, V]) Delete(key K) (V, bool) {
	if place := t.entryFor(key); place != nil && place.key == key {
		*place = cacheEntry[K, V]{}
	}
	return t.Trie.Delete(key)
}

// entryFor returns the cache entry in which a key is stored if it is in the cache. It returns nil if the cache is off,
// or if the key is too short for it.
func (t *CachedMap[K, V]) entryFor(key K) *cacheEntry[K, V] {
	const tail = 8 // number of bytes at the end of a key that are used as the hash, because the end of a UUID is random
	if !t.cacheOn || len(key) < tail {
		return nil
	}
	if t.misses >= len(t.entries) && len(t.entries) < 1<<maxCacheBits {
		t.grow()
	}
	x := binary.BigEndian.Uint64([]byte(key[len(key)-tail:]))
	return &t.entries[x*hashMultiplier>>t.shift]
}

// grow replaces the cache with a larger one, which is empty.
func (t *CachedMap[K, V]) grow() {
	bits := uint(minCacheBits)
	if t.entries != nil {
		bits = min(64-t.shift+cacheGrowthBits, maxCacheBits)
	}
	t.entries, t.shift, t.misses = make([]cacheEntry[K, V], 1<<bits), 64-bits, 0
}
