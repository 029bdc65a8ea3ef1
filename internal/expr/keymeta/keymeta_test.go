package keymeta_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/expr/keymeta"
)

func TestEachCharacterOfNameCanBeEscaped(t *testing.T) {
	const name = "limpet.key"
	for i := range name {
		for _, format := range []string{`{"%s\u%04x%s":"chat/a/b"}`, `{"%s\u%04X%s":"chat/a/b"}`} {
			metadata := fmt.Appendf(nil, format, name[:i], name[i], name[i+1:])
			if got, err := keymeta.Read("metadata", metadata); err != nil || got != (keymeta.Request{Space: "chat", Key: "a/b"}) {
				t.Errorf("%s: got %+v, error %v", metadata, got, err)
			}
		}
	}
}

func TestOtherMetadataIsNotDecoded(t *testing.T) {
	metadata := []byte(`{"limpet.on_lost":"wait","city":"K\u00f6ln \u003c\u0026"}`)
	if n := testing.AllocsPerRun(10, func() { _, _ = keymeta.Read("metadata", metadata) }); n != 0 {
		t.Errorf("got %v allocations, want none", n)
	}
}

func TestReplaceKeepsOtherValues(t *testing.T) {
	for metadata, want := range map[string]string{
		``: ``, `{"limpet.release":true}`: ``,
		`{"n":12345678901234567890123,"limpet.key":"a/b","limpet.pin.fence":"1","t":"<"}`: `{"n":12345678901234567890123,"t":"<"}`,
	} {
		if got := string(keymeta.Replace([]byte(metadata), nil)); got != want {
			t.Errorf("%s: got %s, want %s", metadata, got, want)
		}
	}
}

func TestInvalidValueIsQuotedOnce(t *testing.T) {
	for metadata, want := range map[string]string{
		`{"limpet.release":"yes"}`: "yes", `{"limpet.release":null}`: "null", `{"limpet.key":""}`: "", `{"limpet.key":17}`: "17", `{"limpet.key":null}`: "null",
		`{"limpet.key":["a/b"]}`: `["a/b"]`,
	} {
		_, err := keymeta.Read("metadata", []byte(metadata))
		if err == nil || !strings.Contains(err.Error(), " "+strconv.Quote(want)+":") {
			t.Errorf("%s: got the error %v, want the value %q", metadata, err, want)
		}
	}
}

func TestEntriesAreTheSameWithoutMetadata(t *testing.T) {
	for _, value := range []string{"", "a<b&c", `"`, `\`, "\n\x7f", "Köln\u2028", "\xff"} {
		with := []keymeta.Entry{{Name: "limpet.pin.fence", Value: "1"}, {Name: "limpet.pin.key", Value: value}}
		if got, want := string(keymeta.Replace(nil, with)), string(keymeta.Replace([]byte("{}"), with)); got != want {
			t.Errorf("%q: got %s, want %s", value, got, want)
		}
	}
}
