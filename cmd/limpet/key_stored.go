package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file shows, lists and deletes the keys of stored classes. key_items.go shows their lists.

// showStoredKey prints the state, the lists and the timers of a key, if it has any.
func (c *client) showStoredKey(p *keyPage) error {
	k := p.GetStored()
	if k == nil {
		return nil
	}
	c.printLine("")
	c.printField("stored", fmt.Sprintf("%s, changed %s ago", clusterapi.Size(uint64(bytesWithLists(k))), formatAge(k.GetUpdatedUnixMs())))
	expires := "never"
	if k.GetExpiresUnixMs() != 0 {
		expires = utcTime(k.GetExpiresUnixMs()) + ", but not while the key has calls or timers"
	}
	c.printField("expires", expires)
	if len(k.GetFields()) > 0 {
		c.printLine("")
		fields := rows(k.GetFields(), func(f *limpetv1.StateField) []string { return []string{f.GetName(), f.GetValue()} })
		if err := c.printTable("FIELD VALUE", fields); err != nil {
			return err
		}
	}
	if err := c.showLists(k.GetLists()); err != nil || len(k.GetTimers()) == 0 {
		return err
	}
	c.printLine("")
	return c.printTable("TIMER METHOD DUE FAILURES ?CALL +ARGUMENT ?NOTE", rows(k.GetTimers(), timerRow))
}

// timerRow returns the cells of a timer. noun is "run" or "call".
func timerRow(t *limpetv1.TimerInfo) []string {
	note := "-"
	switch {
	case t.GetIsRunning():
		note = "its call is unfinished"
	case t.GetRetryUnixMs() != 0:
		note = "next try in " + formatSeconds(max(0, time.Until(time.UnixMilli(t.GetRetryUnixMs())).Seconds()))
	case t.GetFailures() > 0:
		note = "no further try"
	}
	if t.GetProblem() != "" {
		note = strings.TrimPrefix(note+"; "+t.GetProblem(), "-; ")
	} else if t.GetRetryUnixMs() != 0 {
		note += "; `limpet run get CALL` shows the error"
	}
	return []string{t.GetName(), t.GetMethod(), utcTime(t.GetDueUnixMs()), fmt.Sprint(t.GetFailures()), orDash(t.GetRunId()), orDash(t.GetArgument()), note}
}

// withinTimeout makes one of the many calls of a command. The flag --timeout applies to each of them.
func withinTimeout[Request, Response any](
	ctx context.Context, c *client, method func(context.Context, Request, ...grpc.CallOption) (Response, error), req Request,
) (Response, error) {
	if c.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.timeout)
		defer cancel()
	}
	return method(ctx, req)
}

// visitStoredKeys calls visit for the selected keys in all pages of req, until it returns false.
func (c *client) visitStoredKeys(ctx context.Context, s keySelection, req *limpetv1.ListStatesRequest, visit func(*limpetv1.StoredKeyInfo) bool) error {
	return c.call(ctx, 0, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		return storedReader{c, limpetv1.NewMemberClient(conn)}.visitKeys(ctx, s, req, visit)
	})
}

// storedReader reads stored keys in many calls over one connection.
type storedReader struct {
	*client

	member limpetv1.MemberClient
}

func (r storedReader) visitKeys(ctx context.Context, s keySelection, req *limpetv1.ListStatesRequest, visit func(*limpetv1.StoredKeyInfo) bool) error {
	for {
		page, err := withinTimeout(ctx, r.client, r.member.ListStates, req)
		if err != nil {
			return err
		}
		for _, k := range page.GetKeys() {
			if isOtherKey := s.key != "" && k.GetKey() != s.key; isOtherKey || !visit(k) {
				return nil
			}
		}
		if s.key != "" || page.GetNext() == "" || page.GetNext() == req.GetAfter() {
			return nil
		}
		req.After = page.GetNext()
	}
}

// readKey returns the data of a key without its items, or nil if it has none.
func (r storedReader) readKey(ctx context.Context, space, key string) (*limpetv1.StoredKeyInfo, error) {
	res, err := withinTimeout(ctx, r.client, r.member.GetState, &limpetv1.GetStateRequest{Space: space, Key: key})
	return res.GetStored(), err
}

// storedKeyList contains the flags with which `limpet key list` lists stored keys.
type storedKeyList struct {
	client           *client
	selection, after string
	isOnlyFailing    bool
	limit            *int32
	prefix           *string
}

func (s *storedKeyList) bind(f *pflag.FlagSet) {
	f.StringVar(&s.selection, "stored", "", "list the stored keys of CLASS, or the one key CLASS/KEY")
	f.StringVar(&s.after, "after", "", "with --stored, list only keys after this key, which is written without its class")
	f.BoolVar(&s.isOnlyFailing, "failing", false, "with --stored, list only keys with a timer that has failed")
}

func (s *storedKeyList) printIfChosen(cmd *cobra.Command) (bool, error) {
	isSet := cmd.Flags().Changed
	switch {
	case !isSet("stored") && (isSet("after") || isSet("failing")):
		return false, &exitError{code: exitUsage, err: errors.New("--after and --failing need --stored CLASS")}
	case !isSet("stored"):
		return false, nil
	case isSet("space") || isSet("worker") || isSet("state") || isSet("recent"):
		return true, &exitError{code: exitUsage, err: errors.New("--stored can't be combined with --space, --worker, --state or --recent")}
	}
	if err := checkLimit(*s.limit); err != nil {
		return true, err
	}
	selection, err := parseKeySelection("limpet key list --stored", s.selection, *s.prefix)
	if err == nil {
		err = s.client.checkSelectedKey(cmd.Context(), selection)
	}
	if err != nil {
		return true, err
	}
	keys, note, err := s.fetch(cmd.Context(), selection)
	if err != nil {
		return true, err
	}
	l := list[*limpetv1.StoredKeyInfo]{header: "KEY BYTES CHANGED EXPIRES TIMERS FAILING NEXT-TIMER", row: storedKeyRow, emptyText: selection.emptyText()}
	if s.isOnlyFailing || s.after != "" {
		l.emptyText = "no stored keys match the filter"
	}
	return true, l.show(s.client, keys, note)
}

func (s *storedKeyList) fetch(ctx context.Context, selection keySelection) (keys []*limpetv1.StoredKeyInfo, note string, err error) {
	req := selection.request()
	req.After, req.OnlyFailing, req.Limit = s.after, s.isOnlyFailing, min(*s.limit, req.GetLimit()-1)+1
	err = s.client.visitStoredKeys(ctx, selection, req, func(k *limpetv1.StoredKeyInfo) bool {
		if len(keys) == int(*s.limit) {
			note = "... more keys found; to list them, raise --limit, or add --after=" + output.Key(keys[len(keys)-1].GetKey())
		} else {
			keys = append(keys, k)
		}
		return note == ""
	})
	return keys, note, err
}

func countFailingTimers(k *limpetv1.StoredKeyInfo) (n int) {
	for _, t := range k.GetTimers() {
		if t.GetFailures() > 0 {
			n++
		}
	}
	return n
}

func storedKeyRow(k *limpetv1.StoredKeyInfo) []string {
	next := "-"
	if timers := k.GetTimers(); len(timers) > 0 {
		next = utcTime(timers[0].GetDueUnixMs())
	}
	return []string{
		output.Key(k.GetSpace() + "/" + k.GetKey()), fmt.Sprint(bytesWithLists(k)), formatAge(k.GetUpdatedUnixMs()), utcTime(k.GetExpiresUnixMs()),
		fmt.Sprint(len(k.GetTimers())), fmt.Sprint(countFailingTimers(k)), next,
	}
}

func newDeleteKeys(c *client) *cobra.Command {
	var className, prefix string
	var yes bool
	cmd := &cobra.Command{
		Use: "delete CLASS/KEY...", Short: "Delete the state, the lists, the timers and the folders of keys of stored classes",
		Long: `Delete the state, the lists and the timers of keys of stored classes. The keys leave their workers, and their next calls find the
default state. A program's running call starts again. A key's tickets and URLs end, and their calls are cancelled. The workers of
each disk delete all folders of the key, also HARD and earlier ones. Both also happen for a key that has no stored data.

With --all, the command counts the keys first, and deletes only those. Backups and the history of calls still contain the
data. A running node erases it from its other files within the setting erase-within.`,
		Example: "  limpet key delete chat/17 chat/18\n  limpet key delete --all chat --prefix test-\n  limpet key delete --all chat --yes",
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("all") == (len(args) > 0) {
				return errors.New("name either keys, or a class with --all")
			}
			if cmd.Flags().Changed("prefix") && len(args) > 0 {
				return errors.New("--prefix needs a class with --all, as in `limpet key delete --all chat --prefix test-`")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			keys, what, err := c.selectStoredKeys(cmd.Context(), args, className, prefix)
			if err == nil && len(keys) > 0 {
				err = c.confirm(yes, "delete the state, the lists, the timers, the tickets and all folders of "+input.Line(what))
			}
			if err != nil {
				return err
			}
			deleted, missing, err := c.deleteStoredKeys(cmd.Context(), keys)
			if err != nil {
				return fmt.Errorf("stopped after %d key(s) were deleted; it is safe to repeat the command: %w", deleted, err)
			}
			if err := c.printResult(map[string]any{"deleted": deleted}, "deleted %d key(s)", deleted); err != nil || len(args) == 0 || len(missing) == 0 {
				return err
			}
			return &exitError{code: exitNotFound, err: fmt.Errorf("nothing is stored for %s, so only tickets and earlier folders have ended; `limpet key list --stored CLASS` shows the exact names", input.Line(nameKeys(missing)))}
		},
	}
	cmd.Flags().StringVar(&className, "all", "", "delete all stored keys of CLASS")
	cmd.Flags().StringVar(&prefix, "prefix", "", "with --all, delete only keys that begin with this text, which is written without the class")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation; scripts need this flag")
	return cmd
}

// nameKeys lists the first of the names.
func nameKeys(names []string) string {
	const most = 5
	var words []string
	for _, name := range names[:min(most, len(names))] {
		words = append(words, output.Key(name))
	}
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(words, ", "), len(names)-most)
	}
	return strings.Join(words, ", ")
}

// selectStoredKeys returns the keys in names by their classes, and describes them. Without names, it lists the keys of a class
// that begin with prefix.
func (c *client) selectStoredKeys(ctx context.Context, names []string, className, prefix string) (keys map[string][]string, what string, err error) {
	keys, names = map[string][]string{}, slices.Compact(slices.Sorted(slices.Values(names)))
	for _, name := range names {
		space, key, _ := strings.Cut(name, "/")
		if key == "" {
			return nil, "", &exitError{code: exitUsage, err: input.Invalid("CLASS/KEY", name, "must be a class, a slash and a key", "for a whole class, use --all CLASS")}
		}
		if err := class.CheckStoredKey(space, key); err != nil {
			return nil, "", &exitError{code: exitUsage, err: err}
		}
		keys[space] = append(keys[space], key)
	}
	if len(names) > 0 {
		return keys, nameKeys(names), nil
	}
	selection, err := parseKeySelection("limpet key delete --all", className, prefix)
	if err != nil {
		return nil, "", err
	}
	if selection.key != "" {
		hint := fmt.Sprintf("for this one key, use `%s`; for all keys that begin with this text, use `%s`",
			commandWithValue("limpet key delete {}", className), selection.commandFor(selection.key))
		return nil, "", &exitError{code: exitUsage, err: input.Invalid("--all", className, "must be a class", hint)}
	}
	count := 0
	err = c.visitStoredKeys(ctx, selection, selection.request(), func(k *limpetv1.StoredKeyInfo) bool {
		keys[k.GetSpace()], count = append(keys[k.GetSpace()], k.GetKey()), count+1
		return true
	})
	if err == nil && count == 0 {
		c.warn(input.Line(selection.emptyText()))
	}
	return keys, fmt.Sprintf("%d key(s) in %s", count, selection), err
}

// deleteStoredKeys returns how many keys it has deleted, and the names of the keys that had no data.
func (c *client) deleteStoredKeys(ctx context.Context, keys map[string][]string) (deleted int, missing []string, err error) {
	operation := uuid.NewString()
	err = c.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error {
		for _, space := range slices.Sorted(maps.Keys(keys)) {
			for batch := range slices.Chunk(keys[space], class.MaxStoredKeysPerCall) {
				res, err := withinTimeout(ctx, c, a.DeleteStoredKeys, &limpetv1.DeleteStoredKeysRequest{Space: space, Keys: batch, Operation: operation})
				if err != nil {
					return err
				}
				deleted += len(res.GetDeleted())
				for _, key := range batch {
					if !slices.Contains(res.GetDeleted(), key) {
						missing = append(missing, space+"/"+key)
					}
				}
			}
		}
		return nil
	})
	return deleted, missing, err
}
