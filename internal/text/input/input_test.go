package input_test

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/internal/text/input"
)

// checkError checks that err is an *input.Error whose text contains part. If part is empty, err must be nil.
func checkError(t *testing.T, value string, err error, part string) {
	t.Helper()
	if part == "" {
		if err != nil {
			t.Errorf("%.60q: got error %v", value, err)
		}
		return
	}
	bad, ok := errors.AsType[*input.Error](err)
	if !ok || bad.Field == "" || !strings.Contains(err.Error(), part) || !utf8.ValidString(err.Error()) || len(bad.Value) > 210 {
		t.Errorf("%.60q: got error %v, want %q", value, err, part)
	}
}

func TestDurations(t *testing.T) {
	for _, c := range []struct {
		text  string
		want  time.Duration
		fault string
	}{
		{"", 0, ""},
		{"60s", time.Minute, ""},
		{"5m", 5 * time.Minute, ""},
		{"1h30m", 90 * time.Minute, ""},
		{"1d", 24 * time.Hour, ""},
		{"2w", 14 * 24 * time.Hour, ""},
		{"1w1d12h", 8*24*time.Hour + 12*time.Hour, ""},
		{"1.5d", 36 * time.Hour, ""},
		{"250ms", 250 * time.Millisecond, ""},
		{"876000h", input.MaxDuration, ""},
		{"876001h", 0, "must be at most 876000h"},
		{"9999999h", 0, "must be at most 876000h"}, // has a unit, so the error must not ask for one
		{"99999999w", 0, "must be at most"},
		{"5000w99999999999999999h", 0, "must be at most"},
		{"1e99d", 0, "with a unit"},
		{"NaNd", 0, "with a unit"},
		{"infw", 0, "with a unit"},
		{"1d-2h", 0, "with a unit"},
		{"60", 0, "with a unit"},
		{"-1s", 0, "must not be negative"},
		{"-9999999h", 0, "must be at most"},
		{"d", 0, "with a unit"},
		{"1dx", 0, "with a unit"},
		{"soon", 0, "with a unit"},
		{strings.Repeat("0d", 2<<20), 0, "at most 64 characters"}, // long texts would exhaust the stack
	} {
		got, err := input.Duration("timeout", c.text)
		if got != c.want {
			t.Errorf("%q: got %v, want %v", c.text, got, c.want)
		}
		checkError(t, c.text, err, c.fault)
	}
	for n, fault := range map[int64]string{0: "", 1: "", -1: "negative", math.MaxInt64: "at most", math.MinInt64: "negative"} {
		if d, err := input.DurationOf("ttl_ms", n, time.Millisecond); (err == nil) != (fault == "") || (d != time.Duration(max(0, n%2))*time.Millisecond && err == nil) {
			t.Errorf("%d ms: got %v, error %v", n, d, err)
		}
	}
}

func TestJSONTexts(t *testing.T) {
	deep := func(n int) string { return strings.Repeat(`{"a":`, n) + "1" + strings.Repeat("}", n) }
	for _, c := range []struct{ text, object, payload, fault string }{
		{"", "", "{}", ""},
		{"null", "", "{}", ""},
		{" { } ", "", "{}", ""},
		{` {"a":1}` + "\n", `{"a":1}`, `{"a":1}`, ""},
		{`{"a":"` + strings.Repeat("[", 600) + `\""}`, `{"a":"` + strings.Repeat("[", 600) + `\""}`, `{"a":"` + strings.Repeat("[", 600) + `\""}`, ""},
		{deep(input.MaxDepth), deep(input.MaxDepth), deep(input.MaxDepth), ""},
		{deep(input.MaxDepth + 1), "", "", "nested"},
		{"[1]", "", "", "must be a JSON object"},
		{`"x"`, "", "", "must be a JSON object"},
		{"7", "", "", "must be a JSON object"},
		{"true", "", "", "must be a JSON object"},
		{"{", "", "", "must be valid JSON: unexpected end of JSON input at byte 1"},
		{"{} {}", "", "", "must be valid JSON"},
		{"{\"a\":\"\xff\"}", "", "", "UTF-8"},
		{"{\"a\":\"\x00\"}", "", "", "must be valid JSON"},
	} {
		got, err := input.Object("metadata", []byte(c.text))
		if string(got) != c.object {
			t.Errorf("%.60q: got object %.60q", c.text, got)
		}
		checkError(t, c.text, err, c.fault)
		got, err = input.Payload("input", []byte(c.text))
		if string(got) != c.payload {
			t.Errorf("%.60q: got payload %.60q", c.text, got)
		}
		checkError(t, c.text, err, c.fault)
	}
	if got, err := input.JSON("output", []byte(" [1] ")); err != nil || string(got) != "[1]" {
		t.Errorf("got list %q, error %v; want [1]", got, err)
	}
}

func TestNames(t *testing.T) {
	for _, c := range []struct{ text, fault string }{
		{"a", ""},
		{"Prüfung 日本 🚀", ""},
		{strings.Repeat("x", input.MaxName), ""},
		{strings.Repeat("x", input.MaxName+1), "has 1025 bytes, but the limit is 1024 bytes"},
		{"", "must not be empty"},
		{" \t", "must not be empty"},
		{"a\n", ""}, // host names that were read from a file end like this
		{"a\x1b[2Jb", ""},
		{"a\x00b", "value 0"},
		{"a\xffb", "UTF-8"},
	} {
		checkError(t, c.text, input.Name("name", c.text), c.fault)
		if c.text != "" {
			checkError(t, c.text, input.Names("names", []string{"good", c.text}), c.fault)
		}
	}
	if err := input.OptionalName("name", ""); err != nil {
		t.Error(err)
	}
}

// Protobuf rejects a text that was cut inside of a character.
func TestCutAndCleanKeepValidUTF8(t *testing.T) {
	const most = 16 << 10
	for _, text := range []string{"x", strings.Repeat("x", most+1), "x" + strings.Repeat("é", most), "\x80\x80\x80"} {
		got := input.Cut(text, most)
		if !strings.HasPrefix(text, got) || len(got) < min(len(text), most-1) || len(got) > most || utf8.ValidString(text) != utf8.ValidString(got) {
			t.Errorf("got %[2]d of %[1]d bytes, valid UTF-8: %[3]v", len(text), len(got), utf8.ValidString(got))
		}
	}
	if got := input.Clean("caf\xe9\x00!"); got != "caf??!" {
		t.Errorf("got %q, want caf??!", got)
	}
}

func TestIDs(t *testing.T) {
	const id = "0190A5C2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"
	if got, err := input.ID("run", id); err != nil || got != strings.ToLower(id) {
		t.Errorf("got id %q, error %v; want the id in lower case", got, err)
	}
	for _, text := range []string{"", "x", id + "0", strings.ReplaceAll(id, "-", "0"), "{" + id[1:], "g" + id[1:]} {
		_, err := input.ID("run", text)
		checkError(t, text, err, "UUID")
	}
	if got, err := input.OptionalID("run", id); got != strings.ToLower(id) || err != nil {
		t.Errorf("got optional id %q, error %v; want the id in lower case", got, err)
	}
	if got, err := input.OptionalID("run", ""); got != "" || err != nil {
		t.Errorf("got id %q and error %v for an empty id, want neither", got, err)
	}
}

func TestTimes(t *testing.T) {
	for _, c := range []struct {
		text string
		want int64
	}{
		{"1970-01-01T00:00:01Z", 1e9},
		{"1970-01-01T01:00:01+0100", 1e9},
		{"1970-01-01T00:00:01.5", 15e8},
		{"0001-01-01T00:00:00Z", math.MinInt64},
		{"9999-12-31T23:59:59Z", math.MaxInt64},
	} {
		got, err := input.Time("since", c.text)
		if err != nil || input.Nanos(got) != c.want {
			t.Errorf("%s: got %d, error %v, want %d", c.text, input.Nanos(got), err, c.want)
		}
	}
	_, err := input.Time("since", "yesterday")
	checkError(t, "yesterday", err, "RFC 3339")
	for _, c := range []struct {
		name  string
		at    *timestamppb.Timestamp
		want  int64
		fault string
	}{
		{"nil", nil, 0, ""},
		{"zero time of Go", timestamppb.New(time.Time{}), 0, ""},
		{"valid", &timestamppb.Timestamp{Seconds: 5}, 5e9, ""},
		{"before 1970", &timestamppb.Timestamp{Seconds: -5}, 0, "from 1970 to 2262"},
		{"year 9999", &timestamppb.Timestamp{Seconds: 253402300799}, 0, "from 1970 to 2262"},
		{"invalid", &timestamppb.Timestamp{Seconds: math.MaxInt64, Nanos: -1}, 0, "from 1970 to 2262"},
	} {
		got, err := input.Timestamp("created_at", c.at)
		if got != c.want {
			t.Errorf("%s: got %d", c.name, got)
		}
		checkError(t, c.name, err, c.fault)
	}
}

func TestNumbers(t *testing.T) {
	for n, fault := range map[int32]string{0: "from 1 to 3", 1: "", 3: "", 4: "from 1 to 3"} {
		checkError(t, "range", input.Range("n", n, 1, 3), fault)
		p, err := input.Priority("priority", &n)
		checkError(t, "priority", err, strings.Replace(fault, "from 1 to 3", "between 1 and 3", 1))
		if fault == "" && p != n {
			t.Errorf("priority %d: got %d", n, p)
		}
	}
	checkError(t, "-1", input.NotNegative("n", int64(-1)), "must not be negative")
	checkError(t, "0", input.NotNegative("n", int64(0)), "")
	for text, fault := range map[string]string{"1": "", "9": "", "0": "from 1 to 9", "10": "from 1 to 9", "1e1": "from 1 to 9", "99999999999999999999": "from 1 to 9", "": "from 1 to 9"} {
		n, err := input.Number("limit", text, 1, 9)
		checkError(t, text, err, fault)
		if fault == "" && text != strconv.Itoa(n) {
			t.Errorf("%s: got number %d", text, n)
		}
	}
	if p, err := input.Priority("priority", nil); p != 0 || err != nil {
		t.Errorf("got priority %d and error %v for nil, want neither", p, err)
	}
	checkError(t, "5 bytes", input.Size("input", 5, 4), "the limit is 4 bytes")
	checkError(t, "4 bytes", input.Size("input", 4, 4), "")
}

func TestErrorContainsPositionAndShortValue(t *testing.T) {
	const most = 200
	for value, want := range map[string]string{strings.Repeat("x", most): strings.Repeat("x", most), strings.Repeat("x", most+1): strings.Repeat("x", most) + "..."} {
		err := input.Invalid("tasks[2].name", value, "must be short", "cut it")
		if got := `tasks[2].name "` + want + `": must be short; cut it`; err.Error() != got {
			t.Errorf("got %s, want %s", err, got)
		}
	}
}

func TestLineEscapesControlCharacters(t *testing.T) {
	for text, want := range map[string]string{
		"Prüfung 日本 🚀": "Prüfung 日本 🚀", "a\r\n\tb\u2028c": "a b c", "\x1b[2J": `\x1b[2J`, "\u009b2J": `\x9b2J`, "a\u202eb\ufeff": `a\u202eb\ufeff`, "caf\xe9": `caf\xe9`, "a\x00\x7f": `a\x00\x7f`, "\ufffd": "\ufffd",
	} {
		if got := input.Line(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
	if got := input.Lines("a\tb\n\x1b\n"); got != "a b\n\\x1b\n" {
		t.Errorf("got lines %q, want escaped control characters, and the line breaks", got)
	}
}

func TestShortenError(t *testing.T) {
	if text := strings.Repeat("x", 4096); input.ShortenError(text) != text {
		t.Error("a text of 4 KiB was changed")
	}
	got := input.ShortenError(`id "` + strings.Repeat("日", 100_000) + `": no such run`)
	if len(got) > 4096 || !strings.HasPrefix(got, `id "日`) || !strings.HasSuffix(got, `日": no such run`) || input.Clean(got) != got {
		t.Errorf("got %d bytes, want valid text with the field and the reason: %.50s", len(got), got)
	}
}

func TestClosestFindsMisspeltNames(t *testing.T) {
	names := []string{"lease-ttl", "lease-grace", "status", "since", "limit", "name"}
	for typed, want := range map[string]string{
		"lease-tll": "lease-ttl", "leaseTTL": "lease-ttl", "lease_grace": "lease-grace", "staus": "status", "sttaus": "status", "limits": "limit",
		"colour": "", "x": "", "": "", "leader": "", "nme": "name", "naem": "name",
	} {
		if got := input.Closest(typed, names); got != want {
			t.Errorf("%q: got %q, want %q", typed, got, want)
		}
	}
}

func TestBytes(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "1048576": 1 << 20, "512B": 512, "1KiB": 1 << 10, "64 MiB": 64 << 20, "2GiB": 2 << 30, "2gib": 2 << 30, "2Gi": 2 << 30, "1TiB": 1 << 40,
		"1kB": 1000, "5MB": 5e6, "2GB": 2e9, "1.5GiB": 3 << 29, "0.5MB": 500_000,
		"": -1, "x": -1, "1.5": -1, "-1": -1, "2G": -1, "2GiBs": -1, "GiB": -1, "9999999999TiB": -1, "99999999999999999999": -1, "1.2.3MB": -1, "1 000": -1,
	} {
		if got, ok := input.Bytes(text); ok != (want >= 0) || (ok && got != want) {
			t.Errorf("%q: got %d, %t, want %d", text, got, ok, want)
		}
	}
}

func TestNormalizeAddress(t *testing.T) {
	for address, want := range map[string]string{
		"fd00::a:7077":          "[fd00::a]:7077",
		"::1:7077":              "[::1]:7077",
		":::7077":               "[::]:7077",
		"1:2:3:4:5:6:7:8:7077":  "[1:2:3:4:5:6:7:8]:7077",
		"fe80::1%eth0:7077":     "[fe80::1%eth0]:7077",
		"[fd00::a]:7077":        "[fd00::a]:7077",
		"[10.0.0.1]:7077":       "10.0.0.1:7077",
		"10.0.0.1:7077":         "10.0.0.1:7077",
		"node-1.example.org:80": "node-1.example.org:80",
		":7077":                 ":7077",
		"[::1:7077":             "[::1:7077",
		"fd00::a":               "fd00::a", // the port is missing
		"node-1":                "node-1",
		"":                      "",
	} {
		if got := input.NormalizeAddress(address); got != want {
			t.Errorf("%q: got %q, want %q", address, got, want)
		}
	}
}
