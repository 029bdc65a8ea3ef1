package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/storedjson"
)

func newExportKeys(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "export CLASS[/PREFIX]", Short: "Print the state, the lists and the timers of stored keys as JSON lines", Args: cobra.ExactArgs(1),
		Long: `Print the state, the lists and the timers of the keys of a stored class as JSON lines, for "limpet key import". Each key has
one line. A long list continues in the lines after it.

The lines of a key have its data after one of its commits, but the keys are read one page after the other, and calls continue
meanwhile. The export fails if a long list is cleared or deleted while it is being read.
The output isn't encrypted, and lacks the steps of failing timers.
If the export is interrupted, its last line is incomplete, so no import accepts it.`,
		Example: "  limpet key export chat > chat.jsonl\n  limpet key export chat/user-",
		RunE:    func(cmd *cobra.Command, args []string) error { return c.exportKeys(cmd.Context(), args[0]) },
	}
}

// keyExport is one execution of `limpet key export`.
type keyExport struct {
	*client

	keys    int
	written int64
	// lineEnd is written only with the next line. So the output is invalid JSON until it is complete, even if the process
	// is killed.
	lineEnd string
}

func (c *client) exportKeys(ctx context.Context, selection string) error {
	req := newStatesRequest(selection)
	req.WithValues, req.WithItems = true, true
	if _, _, isTerminal := output.TerminalSize(c.io.out); !isTerminal { // otherwise, progress would land in the middle of a key
		f, _ := c.io.out.(*os.File)
		info, err := f.Stat()
		c.enableProgress(err != nil || !info.Mode().IsRegular())
	}
	e := &keyExport{client: c}
	var timersWithSteps int
	var example string
	var writeErr error
	err := c.visitStoredKeys(ctx, req, func(k *limpetv1.StoredKeyInfo) bool {
		writeErr = e.writeKey(ctx, k)
		for _, t := range k.GetTimers() {
			if t.GetSteps() > 0 {
				timersWithSteps, example = timersWithSteps+1, fmt.Sprintf("%q of the key %q", t.GetName(), k.GetKey())
			}
		}
		return writeErr == nil
	})
	if err = cmp.Or(err, writeErr); err == nil {
		_, err = io.WriteString(c.io.out, e.lineEnd)
	}
	switch {
	case err != nil && e.written > 0:
		return fmt.Errorf("the export is incomplete; discard its output, and repeat the command: %w", err)
	case err != nil:
		return err
	case e.keys == 0:
		return c.printNote("%s", noStoredKeysText(selection))
	case timersWithSteps > 0:
		c.warn(fmt.Sprintf("%d timer(s), such as %s, have stored steps, which the export doesn't contain; after an import, these steps run again, "+
			"also those that run at most once", timersWithSteps, example))
	}
	return c.printNote("exported %d key(s)", e.keys)
}

// writeKey writes all lines of a key.
func (e *keyExport) writeKey(ctx context.Context, k *limpetv1.StoredKeyInfo) error {
	e.keys++
	err := e.writeLine(storedjson.FormatLine(k))
	for _, l := range k.GetLists() {
		if start := int64(len(l.GetItems())); err == nil && start < l.GetLength() {
			err = e.visitItems(ctx, k, l, start, l.GetLength(), func(start int64, items []string) error {
				return e.writeLine(storedjson.FormatItems(k, l.GetName(), start, items))
			})
		}
	}
	return err
}

// writeLine writes a JSON object, unless formatting it has failed with err.
func (e *keyExport) writeLine(line []byte, err error) error {
	if err != nil {
		return err
	}
	text := string(line[:len(line)-1])
	if input.Line(text) != text { // much faster than the function below
		text = output.EscapeControls(text)
	}
	_, err = io.WriteString(e.io.out, e.lineEnd+text)
	e.lineEnd = "}\n"
	e.written += int64(len(text) + len(e.lineEnd))
	e.progress.Set(fmt.Sprintf("exported %d key(s) so far", e.keys), e.written, 0)
	return err
}
