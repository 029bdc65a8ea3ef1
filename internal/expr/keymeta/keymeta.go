// Package keymeta reads and removes the entries in the metadata of a run that concern its sticky key or its worker.
package keymeta

import (
	"bytes"
	"encoding/json"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// PinPrefix starts the names of the entries that the cluster adds for a task, such as [limpetv1.MetadataPinFence].
const PinPrefix = "limpet.pin."

// Request contains the wishes in the metadata of a trigger. Space and Key are empty if the metadata has no key.
type Request struct {
	Space, Key string
	Release    bool
	// Worker is the value of [limpetv1.MetadataWorker], or empty.
	Worker string
}

// IsEntry reports whether the entry with this name concerns the sticky key or the worker of one run, so that other runs must
// not get it.
func IsEntry(name string) bool {
	return name == limpetv1.MetadataKey || name == limpetv1.MetadataRelease || name == limpetv1.MetadataWorker || strings.HasPrefix(name, PinPrefix)
}

// MayHaveEntry returns false if the JSON object has no entry for which [IsEntry] is true. It doesn't allocate.
func MayHaveEntry(metadata []byte) bool {
	has := func(text string) bool { return bytes.Contains(metadata, []byte(text)) }
	if has("limpet.") && (has(limpetv1.MetadataKey) || has(limpetv1.MetadataRelease) || has(limpetv1.MetadataWorker) || has(PinPrefix)) {
		return true
	}
	hasEscapedLetterOrDot := has(`\u00`) && (has(`\u006`) || has(`\u007`) || has(`\u002e`) || has(`\u002E`))
	return hasEscapedLetterOrDot
}

// Read returns the wishes in metadata, which must be empty or a JSON object. Errors use field as the name of the metadata.
func Read(field string, metadata []byte) (Request, error) {
	if !MayHaveEntry(metadata) {
		return Request{}, nil
	}
	var entries map[string]json.RawMessage
	_ = json.Unmarshal(metadata, &entries) // other JSON values have no entries
	return Parse(field, entries)
}

// Parse is like [Read], for decoded metadata.
func Parse(field string, entries map[string]json.RawMessage) (Request, error) {
	var r Request
	var err error
	if r.Worker, err = parseWorker(field, entries); err != nil {
		return Request{}, err
	}
	switch raw := string(entries[limpetv1.MetadataRelease]); raw {
	case `"true"`, "true":
		r.Release = true
	case `"false"`, "false", "":
	default:
		_ = json.Unmarshal([]byte(raw), &raw) // the error quotes a string itself; other values stay as they are
		return Request{}, input.Invalid(field+"."+limpetv1.MetadataRelease, raw, `must be "true" or "false"`, "omit it to keep the sticky key after the run")
	}
	raw, ok := entries[limpetv1.MetadataKey]
	if !ok {
		return r, nil
	}
	field += "." + limpetv1.MetadataKey
	text := string(raw) // stays for other values than strings, including null
	if json.Unmarshal(raw, &text) != nil {
		ok = false
	} else {
		r.Space, r.Key, ok = strings.Cut(text, "/")
	}
	if !ok {
		return Request{}, input.Invalid(field, text, "must be a string with a space of keys, a slash and the key", `for example "chat/17"`)
	}
	why := definition.CheckKeySpace(r.Space)
	if why == nil {
		why = definition.CheckStickyKey(r.Key)
	}
	if why != nil {
		return Request{}, refusal.New(refusal.Invalid, field, text, *why)
	}
	return r, nil
}

func parseWorker(field string, entries map[string]json.RawMessage) (string, error) {
	raw, ok := entries[limpetv1.MetadataWorker]
	if !ok {
		return "", nil
	}
	field += "." + limpetv1.MetadataWorker
	var name string
	if json.Unmarshal(raw, &name) != nil || name == "" {
		return "", input.Invalid(field, strings.Trim(string(raw), `"`), "must be a string with the ID or the name of a worker", "omit it to let the cluster choose the worker")
	}
	return name, input.Name(field, name)
}

// Worker returns the worker that the metadata names, or an empty string. It ignores metadata with invalid entries, which
// only an older build can have stored.
func Worker(metadata []byte) string {
	r, _ := Read("", metadata)
	return r.Worker
}

// Entry is an entry of metadata whose value is a string.
type Entry struct{ Name, Value string }

// Replace returns the metadata without the entries for which [IsEntry] is true, and with the given entries, whose names
// must be distinct and sorted. The values of other entries stay as they are, except for white space. The result is nil if
// no entry is left.
func Replace(metadata []byte, with []Entry) []byte {
	if len(metadata) == 0 {
		return encodeEntries(with)
	}
	var entries map[string]json.RawMessage
	_ = json.Unmarshal(metadata, &entries) // other JSON values have no entries
	out := make(map[string]any, len(entries)+len(with))
	for name, value := range entries {
		if !IsEntry(name) {
			out[name] = value
		}
	}
	for _, e := range with {
		out[e.Name] = e.Value
	}
	if len(out) == 0 {
		return nil
	}
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(out) // can't fail for strings and decoded JSON
	return bytes.TrimSpace(b.Bytes())
}

// encodeEntries returns a JSON object, or nil if there are no entries.
func encodeEntries(entries []Entry) []byte {
	if len(entries) == 0 {
		return nil
	}
	size := len("{")
	for _, e := range entries {
		size += len(`"":"",`) + len(e.Name) + len(e.Value)
	}
	out := append(make([]byte, 0, size), '{')
	for _, e := range entries {
		out = append(input.AppendJSONString(out, e.Name), ':')
		out = append(input.AppendJSONString(out, e.Value), ',')
	}
	out[len(out)-1] = '}'
	return out
}
