package output_test

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

func firstControlCharacter(text string) string {
	for _, c := range text {
		if c != '\n' && input.Line(string(c)) != string(c) {
			return string(c)
		}
	}
	return ""
}

func TestTableAlignmentWithWideCharacters(t *testing.T) {
	out := output.Style{}.FormatTable("A B", [][]string{{"日本", "1"}, {"e\u0301", "2"}, {"abcd\x1b[2J", "3"}, {strings.Repeat("x", 5000), "4"}})
	at := map[int]bool{}
	for line := range strings.Lines(out) {
		wide := strings.Count(line, "日") + strings.Count(line, "本") - strings.Count(line, "\u0301")
		at[utf8.RuneCountInString(line)+wide] = true
	}
	if len(at) != 1 || !strings.Contains(out, `abcd\x1b[2J`) {
		t.Errorf("lines end at %v:\n%.2000s, want equal lengths, and an escaped control character", at, out)
	}
}

func TestATableHasTheColumnsOfItsFormat(t *testing.T) {
	rows := [][]string{{"1", "2", "3"}}
	for _, c := range []struct {
		style output.Style
		want  string
	}{
		{output.Style{}, "A  C\n1  3\n"},
		{output.Style{Wide: true}, "A  B  C\n1  2  3\n"},
		{output.Style{NoHeaders: true}, "1  3\n"},
	} {
		if got := c.style.FormatTable("A +B C", rows); got != c.want {
			t.Errorf("%+v gives %q, want %q", c.style, got, c.want)
		}
	}
}

func TestMarksDecideWhereColumnsAppear(t *testing.T) {
	for style, want := range map[output.Style]string{
		{}:                     "A G H I",
		{Wide: true}:           "A C D E G H I",
		{Width: 80}:            "A C E G H I",
		{Width: 13}:            "A C E G I",
		{Width: 5}:             "A C E I",
		{Width: 5, Wide: true}: "A C D E G H I",
	} {
		table := style.FormatTable("?A ?B +*C +*D *E *F ~G ~H I", [][]string{strings.Fields("A - C - E - G H I")})
		header, row, _ := strings.Cut(table, "\n")
		if strings.Join(strings.Fields(header), " ") != want || strings.TrimSpace(row) != strings.Replace(header, "D", "-", 1) {
			t.Errorf("%+v: got %q, want the columns %s", style, table, want)
		}
	}
}

func TestTheLastColumnFitsTheTerminal(t *testing.T) {
	note := strings.Repeat("日本 ", 50)
	for _, width := range []int{40, 80, 200} {
		for line := range strings.Lines(output.Style{Width: width}.FormatTable("A NOTE", [][]string{{"1", note}})) {
			line = strings.TrimSuffix(line, "\n")
			if n := utf8.RuneCountInString(line) + strings.Count(line, "日") + strings.Count(line, "本"); n > width {
				t.Errorf("%d columns in a terminal of %d: %q", n, width, line)
			}
		}
	}
	if wide := (output.Style{Width: 40, Wide: true}).FormatTable("A NOTE", [][]string{{"1", note}}); strings.Contains(wide, "...") {
		t.Errorf("the wide table is cut: %s, want the complete note", wide)
	}
}

func TestOnlyStatusWordsHaveColour(t *testing.T) {
	rows := [][]string{{"failed", "live 3s"}}
	if got := (output.Style{}).FormatTable("NAME LEASE", rows); strings.Contains(got, "\x1b") {
		t.Errorf("the default style has colours: %q", got)
	}
	got := output.Style{Colour: true, NoHeaders: true}.FormatTable("NAME LEASE", rows)
	if want := "failed  \x1b[32mlive\x1b[0m 3s\n"; got != want {
		t.Errorf("prints %q, want %q", got, want)
	}
}

// Programs must read the original text in every format. The output must not contain control characters for terminals.
func TestFormatsForProgramsKeepText(t *testing.T) {
	for _, bad := range badinput.Texts() {
		if !utf8.ValidString(bad.Value) {
			continue // responses of nodes can't contain invalid UTF-8
		}
		said := []any{map[string]any{"name": bad.Value, "n": 1.5, "yes": true, "none": nil, "list": []any{bad.Value, "true", "1"}}}
		for format, read := range map[string]func([]byte, any) error{output.JSON: json.Unmarshal, output.YAML: yaml.Unmarshal} {
			var b bytes.Buffer
			if err := output.Write(&b, format, said); err != nil {
				t.Fatal(err)
			}
			var got []any
			if err := read(b.Bytes(), &got); err != nil || !reflect.DeepEqual(got, said) {
				t.Errorf("%s of %s decodes to %#v, %v; want the original value", format, bad.Name, got, err)
			}
			if c := firstControlCharacter(b.String()); c != "" {
				t.Errorf("%s of %s contains %q, want no control characters", format, bad.Name, c)
			}
		}
		var b bytes.Buffer
		if err := output.Write(&b, output.JSONLines, append(said, said...)); err != nil || strings.Count(b.String(), "\n") != 2 || firstControlCharacter(b.String()) != "" {
			t.Errorf("lines of %s are %q, %v; want two lines without control characters", bad.Name, b.String(), err)
		}
	}
}

// Some fields contain JSON as text. The output must also contain the decoded value, so that programs don't have to
// decode it themselves.
func TestJSONTextsAreAlsoDecoded(t *testing.T) {
	for text, want := range map[string]string{
		"": "null", "{": "null", `{"id":12345678901234567890,"pi":3.0}`: `{"id":12345678901234567890,"pi":3.0}`, "[1]": "[1]", `"\u001b<"`: `"\u001b<"`,
	} {
		var b bytes.Buffer
		if err := output.Write(&b, output.JSONLines, output.MessageToMap(&limpetv1.TaskRunInfo{Output: text})); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(b.String(), `"output_json":`+want+",") || !strings.Contains(b.String(), `"output":"`) {
			t.Errorf("the output %q is printed as %s, want the JSON %s", text, b.String(), want)
		}
	}
}

func FuzzTable(f *testing.F) {
	for _, t := range badinput.Texts() {
		f.Add(t.Value)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, s := range []output.Style{{}, {Width: 30}, {Wide: true, NoHeaders: true}} {
			got := s.FormatTable("A B", [][]string{{text, "1"}, {taskerror.Message(text), text}})
			lines := 3
			if s.NoHeaders {
				lines = 2
			}
			if strings.Count(got, "\n") != lines || firstControlCharacter(got) != "" || !utf8.ValidString(got) {
				t.Errorf("%q is printed as %q, want valid text without control characters", text, got)
			}
		}
		for _, format := range []string{output.JSON, output.JSONLines, output.YAML} {
			var b bytes.Buffer
			if err := output.Write(&b, format, text); err != nil || firstControlCharacter(b.String()) != "" {
				t.Errorf("%q is printed as %q, %v; want no control characters", text, b.String(), err)
			}
		}
	})
}
