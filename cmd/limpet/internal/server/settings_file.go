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
// It returns an error rather than ignore a part of the file. It calls warn if the file or a value is empty.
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
		return fmt.Errorf("%s:%d: a second document begins here; remove the line `---`", file, second.Line)
	}
	if !errors.Is(err, io.EOF) {
		return fmt.Errorf("settings file %s: %w", file, err)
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
			errs = append(errs, fmt.Errorf("%s: setting %s is also in line %d; remove one of the two", at, name, line))
			continue
		}
		given[name] = top.Content[i].Line
		if alreadySet[name] {
			continue
		}
		node := resolveYAMLAlias(top.Content[i+1])
		if node.Tag == "!!null" {
			warn(fmt.Sprintf("%s: setting %s has no value, so its default applies; write a value, or remove the line", at, name))
		} else if value, err := settingValue(f.Lookup(name), node); err != nil {
			errs = append(errs, fmt.Errorf("%s: setting %s %w", at, name, err))
		} else {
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

// settingValue returns a value in the form that its flag parses. Its errors continue a sentence about the setting.
func settingValue(fl *pflag.Flag, n *yaml.Node) (string, error) {
	isList := strings.HasSuffix(fl.Value.Type(), "Slice")
	switch {
	case n.Kind == yaml.MappingNode:
		return "", errors.New("has `name: value` pairs instead of a value; remove their indentation, or put the value in quotes")
	case n.Kind == yaml.ScalarNode:
		text := strings.TrimSpace(n.Value) // a YAML text in several lines ends with a line break
		if isList && strings.Contains(text, "\n") {
			return "", errors.New("has several lines; write a list, as in [a:1, b:2]")
		}
		return text, nil
	case !isList:
		return "", errors.New("is a list, but must be one value; put it in quotes if it has brackets or commas")
	}
	var texts []string
	for i, item := range n.Content {
		if item = resolveYAMLAlias(item); item.Kind != yaml.ScalarNode || item.Tag == "!!null" {
			return "", fmt.Errorf("must be a list of texts, but element %d is no text", i+1)
		}
		texts = append(texts, strings.TrimSpace(item.Value))
	}
	return strings.Join(texts, ","), nil
}
