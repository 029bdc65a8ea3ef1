package storedjson

import (
	"cmp"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/jsontext"
)

// In an export, the line of a key has the length and the first items of each stored list. The other items follow in lines of
// their own, so that no line is long.

// ExampleItemsLine continues a list of the key in [ExampleLine].
const ExampleItemsLine = `{"class":"chat","key":"17","list":"messages","items":["one","two"]}`

// Unknown is the value of a number that a line lacks.
const Unknown = -1

// Items contains the items of one list in a line of an import.
type Items struct {
	List  string
	Items []string
	// Start is the position of the first item, and Length the length of the whole list. Each can be [Unknown].
	Start, Length int64
}

// listBeginning is a member of "lists" in the line of a key.
type listBeginning struct {
	Length int64             `json:"length"`
	Items  []json.RawMessage `json:"items"`
}

// FormatItems returns the line that continues a list of the key k, without a line break.
func FormatItems(k *limpetv1.StoredKeyInfo, list string, start int64, items []string) ([]byte, error) {
	return encode(struct {
		Class string            `json:"class"`
		Key   string            `json:"key"`
		List  string            `json:"list"`
		Start int64             `json:"start"`
		Items []json.RawMessage `json:"items"`
	}{k.GetSpace(), k.GetKey(), list, start, valuesOf(items)})
}

// parseLists reads the member "lists" of a key. Each list is a listBeginning, or only its items.
func parseLists(value string) (out []Items, _ error) {
	if value[0] != '{' {
		return nil, input.Invalid("lists", value, "must be a JSON object", `for example {"messages":["one","two"]}`)
	}
	names := map[string]bool{}
	for pair := range slices.Chunk(jsontext.Split(value), 2) {
		name, err := parseText("lists", pair[0])
		if err != nil {
			return nil, err
		}
		if names[name] {
			return nil, input.Invalid("lists", name, "must have each name only once", "")
		}
		names[name] = true
		path, m := "lists."+input.Shorten(name)+".", map[string]string{"items": pair[1]}
		if pair[1][0] == '{' { // answers of the HTTP API have the last two members
			if m, err = readMembers(path, pair[1], []string{"items", "length"}, "bytes", "generation"); err != nil {
				return nil, err
			}
		}
		items, err := parseItems(path, name, m)
		if err != nil {
			return nil, err
		}
		out = append(out, items)
	}
	return out, nil
}

// parseMoreItems reads the members of a line that continues a list.
func parseMoreItems(m map[string]string) (Items, error) {
	name, err := parseText("list", m["list"])
	switch {
	case strings.HasPrefix(m["list"], "{"):
		return Items{}, errors.New("list must be the name of a list; did you mean lists?")
	case err != nil:
		return Items{}, err
	case !isSet(m["items"]):
		return Items{}, errors.New("items is missing")
	case isSet(m["state"]), isSet(m["lists"]), isSet(m["timers"]), isSet(m["expires"]):
		return Items{}, errors.New("a line with list and items can't have state, lists, timers or expires; put these into the line before it")
	}
	return parseItems("", name, m)
}

func parseItems(path, list string, m map[string]string) (Items, error) {
	out := Items{List: list}
	if value := m["items"]; isSet(value) {
		if value[0] != '[' {
			return out, input.Invalid(path+"items", value, "must be a JSON array", `write it without quotes around it, as in ["one","two"]`)
		}
		out.Items = jsontext.Split(value)
	}
	for i, item := range out.Items {
		if len(item) > limpetv1.MaxCallItemBytes {
			out.Items[i] = withoutOptionalEscapes(item)
		}
	}
	var startErr, lengthErr error
	out.Start, startErr = parseCount(path+"start", m["start"])
	out.Length, lengthErr = parseCount(path+"length", m["length"])
	return out, cmp.Or(startErr, lengthErr)
}

// escapePattern matches an escaped backslash, a surrogate pair, or another escaped character.
var escapePattern = regexp.MustCompile(`\\\\|\\ud[89ab]..\\ud[c-f]..|\\u....`)

// withoutOptionalEscapes undoes the escapes with which an export protects terminals, and can make an item too large.
func withoutOptionalEscapes(value string) string {
	return escapePattern.ReplaceAllStringFunc(value, func(escape string) string {
		var text string
		if json.Unmarshal([]byte(`"`+escape+`"`), &text) != nil || text < "\x7f" || text == string(utf8.RuneError) {
			return escape
		}
		return text
	})
}

func parseCount(field, value string) (int64, error) {
	if !isSet(value) {
		return Unknown, nil
	}
	n, err := strconv.ParseInt(value, 10, 64)
	if err != nil || n < 0 {
		return 0, input.Invalid(field, value, "must be a whole number, 0 or more", "")
	}
	return n, nil
}
