package main

import (
	"fmt"
	"io"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// isForPrograms reports whether --output selects a format for programs, such as JSON.
func (c *client) isForPrograms() bool { return output.ForPrograms(c.output) }

func (c *client) checkOutput() error {
	if slices.Contains(output.Formats(), c.output) {
		return nil
	}
	return &exitError{code: exitUsage, err: fmt.Errorf("--output is %q: must be %s", c.output, choice.Or(output.Formats()))}
}

// enableProgress lets c.progress show the progress on standard error, unless the output is for programs, which expect
// only warnings and errors there. Set isInPipeline if another program may write to the same terminal.
func (c *client) enableProgress(isInPipeline bool) {
	c.progress.Clear()
	if !c.isForPrograms() {
		c.progress = output.NewProgress(c.io.err, isInPipeline)
	}
}

// printLine prints a line. It replaces line breaks and control characters in string arguments.
func (c *client) printLine(format string, args ...any) {
	_, _ = fmt.Fprintf(c.io.out, format+"\n", escapeArgs(args)...)
}

// printField prints a line with the name and the value of a field of an object, unless the value is empty.
func (c *client) printField(name, value string) {
	if value != "" {
		c.printLine("%-11s %s", name, value)
	}
}

// printResult prints the result of a command. People get the sentence in format and args. Programs get the facts, in
// the format of --output.
func (c *client) printResult(facts map[string]any, format string, args ...any) error {
	c.progress.Clear()
	if c.isForPrograms() {
		return c.printValue(facts)
	}
	_, err := fmt.Fprintf(c.io.out, format+"\n", escapeArgs(args)...)
	return err
}

// printNote prints a sentence about a list, such as that it is empty or has more rows. The sentence goes to standard
// error, because scripts read the rows from standard output. With --watch, it is part of the output.
func (c *client) printNote(format string, args ...any) error {
	c.progress.Clear()
	to := c.io.err
	if c.watchOutput != nil {
		to = c.io.out
	}
	_, err := fmt.Fprintf(to, format+"\n", escapeArgs(args)...)
	return err
}

// printValue prints a value in the format of --output.
func (c *client) printValue(v any) error { return output.Write(c.io.out, c.output, v) }

// escapeArgs replaces line breaks and control characters in the string arguments.
func escapeArgs(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if out[i] = a; fmt.Sprintf("%T", a) == "string" {
			out[i] = input.Line(fmt.Sprint(a))
		}
	}
	return out
}

// writeJSON writes a value as JSON, regardless of --output.
func writeJSON(w io.Writer, v any) { _ = output.Write(w, output.JSON, v) }

// messageToMap converts a message to maps and lists. The keys are the field names of the .proto file.
func messageToMap(m proto.Message) map[string]any { return output.MessageToMap(m) }

// printTable prints aligned columns. Columns whose names begin with "+" appear only in the format wide.
func (c *client) printTable(header string, rows [][]string) error {
	return c.printStyledTable(c.tableStyle(), header, rows)
}

func (c *client) tableStyle() output.Style {
	to := c.watchOutput
	if to == nil {
		to = c.io.out
	}
	return output.StyleFor(to, c.output, c.noHeaders)
}

func (c *client) printStyledTable(style output.Style, header string, rows [][]string) error {
	if _, err := io.WriteString(c.io.out, style.FormatTable(header, rows)); err != nil {
		return fmt.Errorf("print the table: %w", err)
	}
	return nil
}

// failureMessage returns the error message of a task without the stack trace.
func failureMessage(text string) string { return taskerror.Message(text) }
