package main

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestCommandsInDocsAreValid checks each command line of Limpet in the documents. The program must accept the
// command, its flags and the number of its arguments.
func TestCommandsInDocsAreValid(t *testing.T) {
	seen := 0
	err := filepath.WalkDir("../..", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isHidden := strings.HasPrefix(d.Name(), ".") && d.Name() != ".."
		if d.IsDir() && (isHidden || d.Name() == "node_modules" || d.Name() == "testdata") {
			return fs.SkipDir
		}
		if filepath.Ext(name) != ".md" {
			return nil
		}
		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		for _, line := range commandLines(string(text)) {
			seen++
			if err := checkCommandLine(line); err != nil {
				t.Errorf("%s: limpet %s: %v", strings.TrimPrefix(name, "../../"), strings.Join(line, " "), err)
			}
		}
		return nil
	})
	if err != nil || seen < 80 {
		t.Errorf("found %d commands, want 80 or more: %v", seen, err)
	}
}

func TestDocsCheckFindsInvalidCommands(t *testing.T) {
	for line, sound := range map[string]bool{
		"limpet run list --status running  # a comment":       true,
		"sudo -u limpet ../../bin/limpet recover /var/lib/x":  true,
		`A="$(limpet keygen)" cmd`:                            true,
		"limpet run lits":                                     false,
		"limpet run list --state running":                     false,
		"limpet worker get":                                   false,
		"limpet pin move RUN --to gpu-2 --reason 'too much'":  true,
		"limpet run trigger w --input '{\"a\": 1}' | jq .x.y": true,
	} {
		got := commandLines("```sh\n" + line + "\n```\n")
		if len(got) != 1 {
			t.Errorf("%s: found %q", line, got)
			continue
		}
		if err := checkCommandLine(got[0]); (err == nil) != sound {
			t.Errorf("%s: %v, want sound: %v", line, err, sound)
		}
	}
}

// checkCommandLine returns an error if the program would reject a command line.
func checkCommandLine(args []string) error {
	root := newRoot(stdio{in: strings.NewReader(""), out: io.Discard, err: io.Discard})
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	if cmd.DisableFlagParsing {
		return nil
	}
	if err := cmd.ParseFlags(rest); err != nil {
		return err
	}
	switch named := cmd.Flags().Args(); {
	case cmd.HasSubCommands() && len(named) > 0 && len(requiredArgs(cmd)) == 0 && cmd.ArgsLenAtDash() != 0:
		return errors.New(unknownCommandText(cmd, named[0]))
	case cmd.Args == nil:
		return nil
	default:
		return cmd.Args(cmd, named)
	}
}

var (
	shellBlock        = regexp.MustCompile("(?ms)^\\s*```(?:sh|console)\\n(.*?)^\\s*```")
	limpetCommandLine = regexp.MustCompile(`(?:^|[(|;&])\s*(?:sudo (?:-u \S+ )?)?(?:[./]*bin/)?limpet ([^\n]*)`)
)

// commandLines returns the arguments of each call of Limpet in the shell blocks of a document.
func commandLines(text string) (out [][]string) {
	for _, block := range shellBlock.FindAllStringSubmatch(text, -1) {
		for line := range strings.Lines(strings.ReplaceAll(block[1], "\\\n", " ")) {
			line = strings.TrimPrefix(strings.TrimSpace(line), "$ ")
			if strings.HasPrefix(line, "#") {
				continue
			}
			if m := limpetCommandLine.FindStringSubmatch(line); m != nil {
				out = append(out, splitArguments(m[1]))
			}
		}
	}
	return out
}

// splitArguments splits a command line as a shell does. It stops at the end of the command, for example at a pipe.
func splitArguments(rest string) (out []string) {
	var word strings.Builder
	var quote rune
	begun := false
	end := func() {
		if begun {
			out = append(out, word.String())
		}
		word.Reset()
		begun = false
	}
	for _, r := range rest {
		switch {
		case quote != 0 && r == quote:
			quote = 0
		case quote != 0:
			word.WriteRune(r)
		case r == '\'' || r == '"':
			quote, begun = r, true
		case r == ' ':
			end()
		case strings.ContainsRune("|&;<>)", r), r == '#' && !begun:
			end()
			return out
		default:
			word.WriteRune(r)
			begun = true
		}
	}
	end()
	return out
}
