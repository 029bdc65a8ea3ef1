// Package definition parses workflow definitions and compares them. An SDK may send the same definition in a different
// order at each start, because it stores parts of the definition in sets. It may also choose new names for groups of
// conditions. Such definitions count as equal.
package definition

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Sum returns a hash of a serialized definition. Equal definitions have the same hash.
func Sum(raw []byte) uint64 { return xxhash.Sum64(canonicalBytes(raw)) }

// Equal reports whether two serialized definitions are the same, apart from the order of their parts and the names of
// condition groups.
func Equal(a, b []byte) bool {
	return bytes.Equal(a, b) || bytes.Equal(canonicalBytes(a), canonicalBytes(b))
}

func canonicalBytes(raw []byte) []byte {
	var d limpetv1.WorkflowDefinition
	if proto.Unmarshal(raw, &d) != nil {
		return raw
	}
	for _, t := range append(d.GetTasks()[:len(d.GetTasks()):len(d.GetTasks())], d.GetOnFailure()) {
		renameConditionGroups(t.GetConditions())
	}
	sortLists(d.ProtoReflect())
	return encode(&d)
}

// renameConditionGroups names each group of conditions after a hash of its contents, because an SDK may choose other
// names at each start.
func renameConditionGroups(all []*limpetv1.Condition) {
	groups := map[string][]string{} // never iterated, because the order of a map is random
	texts := make([]string, len(all))
	for i, c := range all {
		group := c.GetGroup()
		c.Group = ""
		texts[i] = string(encode(c))
		groups[group] = append(groups[group], texts[i])
		c.Group = group
	}
	for _, c := range all {
		group := groups[c.GetGroup()]
		slices.Sort(group)
		h := xxhash.New()
		for _, text := range group {
			_, _ = h.WriteString(strconv.Itoa(len(text)) + " " + text) // writing to a hash never fails
		}
		c.Group = strconv.FormatUint(h.Sum64(), 16)
	}
}

// sortLists sorts every list in the message. Their order has no meaning, because tasks refer to each other by name.
func sortLists(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap(): // the encoder sorts maps
		case f.IsList():
			sortList(f, v.List())
		case f.Message() != nil:
			sortLists(v.Message())
		}
		return true
	})
}

func sortList(f protoreflect.FieldDescriptor, l protoreflect.List) {
	type item struct {
		key string
		protoreflect.Value
	}
	items := make([]item, l.Len())
	for i := range items {
		v := l.Get(i)
		if items[i].Value = v; f.Message() != nil {
			sortLists(v.Message())
			items[i].key = string(encode(v.Message().Interface()))
		} else {
			items[i].key = v.String()
		}
	}
	slices.SortFunc(items, func(a, b item) int { return cmp.Compare(a.key, b.key) })
	for i := range items {
		l.Set(i, items[i].Value)
	}
}

func encode(m proto.Message) []byte {
	raw, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m) // can't fail, because the message was decoded from bytes
	return raw
}
