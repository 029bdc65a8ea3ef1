package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
)

func newExportKeys(c *client) *cobra.Command {
	var prefix string
	cmd := &cobra.Command{
		Use: "export CLASS[/KEY]", Short: "Print the state, the lists and the timers of stored keys as JSON lines", Args: cobra.ExactArgs(1),
		Long: `Print the state, the lists and the timers of the keys of a stored class as JSON lines, for "limpet key import". Each key
begins with one line. A long list continues in the lines after it.

CLASS selects the whole class, or with --prefix the keys that begin with a text. CLASS/KEY selects one key, and the exit code is 3
if nothing is stored for it. With the "revision" in a key's line, "limpet key import --replace" notices later changes of the key.

The lines of a key have its data after one of its commits, but the keys are read one page after the other, and calls continue
meanwhile. If a list is cleared or cut while it is being read, the command reads its key again. It fails after ten tries, or if the
key has more than 64 MiB.
The output isn't encrypted, and lacks the steps of failing timers. It also lacks folders, and so the keys that have only a folder.
If the output is a file, only its owner can read it afterwards. If the export is interrupted, its last line is incomplete, so no
import accepts it.`,
		Example: "  limpet key export chat > chat.jsonl\n  limpet key export chat/17\n  limpet key export chat --prefix user-",
		RunE: func(cmd *cobra.Command, args []string) error {
			selection, err := parseKeySelection("limpet key export", args[0], prefix)
			if err != nil {
				return err
			}
			return c.exportKeys(cmd.Context(), selection)
		},
	}
	cmd.Flags().StringVar(&prefix, "prefix", "", "export only keys that begin with this text, which is written without the class")
	return cmd
}

// keyExport is one execution of `limpet key export`.
type keyExport struct {
	storedReader

	keys int
	// folderKeys counts the keys that are left out, because they have only a folder.
	folderKeys int
	// timersWithSteps counts the timers whose steps are missing, and exampleTimer describes one.
	timersWithSteps int
	exampleTimer    string
	written         int64
	keyErr          error
	// lineEnd is written only with the next line. So the output is invalid JSON until it is complete, even if the process
	// is killed.
	lineEnd string
}

func (c *client) exportKeys(ctx context.Context, selection keySelection) error {
	if err := c.checkSelectedKey(ctx, selection); err != nil {
		return err
	}
	c.restrictOutput("export")
	req := selection.request()
	req.WithValues, req.WithItems = true, true
	if _, _, isTerminal := output.TerminalSize(c.io.out); !isTerminal { // otherwise, progress would land in the middle of a key
		f, _ := c.io.out.(*os.File)
		info, err := f.Stat()
		c.enableProgress(err != nil || !info.Mode().IsRegular())
	}
	e := &keyExport{}
	err := c.call(ctx, 0, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		e.storedReader = storedReader{c, limpetv1.NewMemberClient(conn)}
		err := e.visitKeys(ctx, selection, req, func(k *limpetv1.StoredKeyInfo) bool {
			if e.keyErr == nil { // the client can call this function again, for the local node, and no key may be written twice
				e.keyErr = e.exportKey(ctx, k)
			}
			return e.keyErr == nil
		})
		return cmp.Or(e.keyErr, err)
	})
	if err == nil {
		_, err = io.WriteString(c.io.out, e.lineEnd)
	}
	switch {
	case err != nil && e.written > 0:
		return fmt.Errorf("the export is incomplete; discard its output, and repeat the command: %w", err)
	case err != nil:
		return err
	case e.keys+e.folderKeys == 0:
		return c.printNote("%s", selection.emptyText())
	case e.timersWithSteps > 0:
		c.warn(fmt.Sprintf("%d timer(s), such as %s, have stored steps, which the export doesn't contain; after an import, these steps run again, "+
			"also those that run at most once", e.timersWithSteps, e.exampleTimer))
	}
	if e.folderKeys > 0 {
		return c.printNote("exported %d key(s), and left out %d key(s) that have only a folder", e.keys, e.folderKeys)
	}
	return c.printNote("exported %d key(s)", e.keys)
}

// exportKey writes a key. If one of its lists is replaced before any line is written, it reads the key again.
func (e *keyExport) exportKey(ctx context.Context, k *limpetv1.StoredKeyInfo) error {
	const maxTries = 10
	for try, before := 1, e.written; k != nil; try++ {
		err := e.writeKey(ctx, k)
		if !errors.Is(err, errListReplaced) || e.written > before || try == maxTries {
			return err
		}
		if k, err = e.readKey(ctx, k.GetSpace(), k.GetKey()); err != nil {
			return err
		}
	}
	return nil
}

// writeKey writes all lines of a key. It holds them back until the key is complete, unless they need too much memory.
func (e *keyExport) writeKey(ctx context.Context, k *limpetv1.StoredKeyInfo) error {
	const maxHeldBytes = 64 << 20
	if k.GetVersion() == "" && len(k.GetLists())+len(k.GetTimers()) == 0 { // an import would refuse its empty line
		e.folderKeys++
		return nil
	}
	first, err := storedjson.FormatLine(k)
	if err != nil {
		return err
	}
	held, bytes := [][]byte{first}, 0
	flush := func() (err error) {
		for ; len(held) > 0 && err == nil; held = held[1:] {
			err = e.writeLine(held[0])
		}
		return err
	}
	for _, l := range k.GetLists() {
		err := e.visitItems(ctx, k, l, int64(len(l.GetItems())), l.GetLength(), func(start int64, items []string) error {
			line, err := storedjson.FormatItems(k, l.GetName(), start, items)
			if held, bytes = append(held, line), bytes+len(line); err == nil && bytes > maxHeldBytes {
				return flush()
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	e.keys++
	for _, t := range k.GetTimers() {
		if t.GetSteps() > 0 {
			e.timersWithSteps, e.exampleTimer = e.timersWithSteps+1, fmt.Sprintf("%q of the key %q", t.GetName(), k.GetKey())
		}
	}
	return flush()
}

// writeLine writes a JSON object.
func (e *keyExport) writeLine(line []byte) error {
	text := string(line[:len(line)-1])
	if input.Line(text) != text { // much faster than the function below
		text = output.EscapeControls(text)
	}
	_, err := io.WriteString(e.io.out, e.lineEnd+text)
	e.lineEnd = "}\n"
	e.written += int64(len(text) + len(e.lineEnd))
	e.progress.Set(fmt.Sprintf("exported %d key(s) so far", e.keys), e.written, 0)
	return err
}
