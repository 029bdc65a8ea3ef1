package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// loadSettingsFile passes each setting in file to set, with its line in the file. It skips settings that a flag or an
// environment variable has set. The parameter known contains the names of all settings.
//
// Release 0.0.1 accepted some content that is probably a mistake. loadSettingsFile does not reject this content,
// because an upgrade must not keep a node from starting. It calls warn, and uses the value that the release used.
func loadSettingsFile(f *pflag.FlagSet, known map[string]bool, file string, set func(name, value, origin string), warn func(text string)) error {
	raw, err := textfile.Bytes(file)
	if err != nil {
		return fmt.Errorf("settings file %s: %w", file, err)
	}
	if len(bytes.TrimSpace(raw)) == 0 {
		warn(fmt.Sprintf("settings file %s is empty; the node uses the default of each setting", file))
	}
	var doc, second yaml.Node
	in := yaml.NewDecoder(bytes.NewReader(raw))
	if err := in.Decode(&doc); errors.Is(err, io.EOF) {
		return nil // an empty file
	} else if err != nil {
		if wrong := findInvalidYAML(raw); wrong != nil {
			return fmt.Errorf("%s:%w", file, wrong)
		}
		return fmt.Errorf("settings file %s: %w", file, err)
	}
	err = in.Decode(&second)
	for err == nil && second.Content[0].Tag == "!!null" { // templates often end with `---`
		err = in.Decode(&second)
	}
	if err == nil {
		warn(fmt.Sprintf("%s:%d: a second document begins here and is ignored; remove the line `---`", file, second.Line))
	} else if !errors.Is(err, io.EOF) {
		warn(fmt.Sprintf("settings file %s: what follows the first document is ignored: %v", file, err))
	}
	top := resolveYAMLAlias(doc.Content[0])
	switch {
	case top.Tag == "!!null":
		return nil
	case top.Kind != yaml.MappingNode && findInvalidYAML(raw) != nil:
		return fmt.Errorf("%s:%w", file, findInvalidYAML(raw))
	case top.Kind != yaml.MappingNode:
		return fmt.Errorf("%s:%d: must be a list of `name: value` lines", file, top.Line)
	}
	var errs []error
	given := map[string]int{}
	alreadySet := map[string]bool{} // settings that a flag or an environment variable has set
	f.VisitAll(func(fl *pflag.Flag) { alreadySet[fl.Name] = fl.Changed })
	for i := 0; i+1 < len(top.Content); i += 2 {
		key := resolveYAMLAlias(top.Content[i])
		at := file + ":" + strconv.Itoa(top.Content[i].Line)
		name, err := parseSettingName(key, known)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", at, err))
			continue
		}
		if line := given[name]; line > 0 {
			warn(fmt.Sprintf("%s: setting %s is ignored, because line %d has set it; remove one of the two", at, name, line))
			continue
		}
		given[name] = top.Content[i].Line
		if alreadySet[name] {
			continue
		}
		value, has := settingValue(f.Lookup(name), resolveYAMLAlias(top.Content[i+1]), func(text string) { warn(fmt.Sprintf("%s: setting %s %s", at, name, text)) })
		if has {
			set(name, value, at)
		}
	}
	return errors.Join(errs...)
}

// findInvalidYAML returns an error with the line of a frequent mistake, such as a non-breaking space. The YAML library
// would report these mistakes without their line or cause.
func findInvalidYAML(raw []byte) error {
	for i, line := range strings.Split(string(raw), "\n") {
		if strings.HasPrefix(line, "```") {
			return fmt.Errorf("%d: is a part of a Markdown document; remove the line", i+1)
		}
		if strings.Contains(line, ":\u00a0") {
			return fmt.Errorf("%d: contains a non-breaking space; replace it with a space", i+1)
		}
		if !utf8.ValidString(line) {
			return fmt.Errorf("%d: must be text in UTF-8", i+1)
		}
		if at := strings.IndexFunc(line, func(c rune) bool { return unicode.IsControl(c) && c != '\t' && c != '\r' && c != '\u0085' }); at >= 0 {
			return fmt.Errorf("%d: contains the control character %q; remove it", i+1, line[at])
		}
	}
	return nil
}

// resolveYAMLAlias returns the YAML node to which an alias refers. It returns other YAML nodes unchanged.
func resolveYAMLAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

// parseSettingName returns the name of the setting for a key. The key can have underscores in place of hyphens.
func parseSettingName(key *yaml.Node, known map[string]bool) (string, error) {
	if key.Tag == "!!merge" {
		return "", errors.New("<< is not supported: write the settings themselves, or use an alias for a single value")
	}
	name := strings.ReplaceAll(key.Value, "_", "-")
	if known[name] && key.Kind == yaml.ScalarNode {
		return name, nil
	}
	near := input.Closest(name, slices.Sorted(maps.Keys(known)))
	if near != "" {
		near = "; did you mean " + near + "?"
	}
	return "", fmt.Errorf("unknown setting %q%s; to list all settings, use `limpet server --help`", key.Value, near)
}

// settingValue returns a value in the form that its flag parses. If the value is missing, as in `name:`, it returns
// false for has, and the default applies.
func settingValue(fl *pflag.Flag, n *yaml.Node, warn func(text string)) (value string, has bool) {
	list := strings.HasSuffix(fl.Value.Type(), "Slice")
	switch {
	case n.Tag == "!!null":
		warn("has no value, so its default applies; write a value, or remove the line")
		return "", false
	case n.Kind == yaml.MappingNode:
		warn("has no value; the `name: value` pairs in it are ignored; remove their indentation, or put the value in quotes")
		return "", true
	case n.Kind == yaml.ScalarNode:
		text := strings.TrimSpace(n.Value) // a YAML text in several lines ends with a line break
		if list && strings.Contains(text, "\n") {
			warn("has several lines, and only the first is used: write a list, as in [a:1, b:2]")
		}
		return text, true
	case !list:
		warn("is a list: its elements are joined with commas")
	}
	var texts []string
	for _, item := range n.Content {
		if item = resolveYAMLAlias(item); item.Kind != yaml.ScalarNode || item.Tag == "!!null" {
			warn("contains an element that is not text; the element is ignored")
			continue
		}
		texts = append(texts, strings.TrimSpace(item.Value))
	}
	return strings.Join(texts, ","), true
}
