package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/internal/host/textfile"
)

// readText reads a text file, or standard input if file is "-". It returns an error if the text is empty or contains
// only white space.
func readText(stdin io.Reader, file string) (string, error) {
	if file != "-" {
		return textfile.Value(file)
	}
	const most = 64 << 20 // more than a node accepts
	raw, err := io.ReadAll(io.LimitReader(stdin, most))
	if err != nil {
		return "", fmt.Errorf("read standard input: %w", err)
	}
	text, err := textfile.Decode(raw)
	if text = strings.TrimSpace(text); text == "" && err == nil {
		err = errors.New("standard input is empty")
	}
	return text, err
}

// acceptsFile reports whether the value of a flag is a JSON object. The command can also read such a value from a file
// or from standard input.
func acceptsFile(f *pflag.Flag) bool {
	return slices.Contains([]string{"input", "metadata", "payload"}, f.Name) && f.Value.Type() == "string"
}

// describeFiles adds to the descriptions of all flags for JSON objects that their value can come from a file or from
// standard input.
func describeFiles(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if acceptsFile(f) {
			f.Usage += "; @FILE reads a file, - standard input"
		}
	})
	for _, c := range cmd.Commands() {
		describeFiles(c)
	}
}

// readFiles reads the values of flags for JSON objects: it replaces @FILE with the content of the file, and "-" with
// standard input. No JSON object begins with "@" or "-".
func readFiles(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		value := f.Value.String()
		file, named := strings.CutPrefix(value, "@")
		isFileOrStdin := named || value == "-"
		if err != nil || !acceptsFile(f) || !isFileOrStdin {
			return
		}
		text, failed := readText(cmd.InOrStdin(), file)
		if failed == nil {
			failed = f.Value.Set(text)
		}
		if failed != nil {
			err = &exitError{code: exitUsage, err: fmt.Errorf("--%s is %q: %w; must be a JSON object, @FILE or -", f.Name, value, failed)}
		}
	})
	return err
}
