package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// `limpet call` calls a method of a stateful class. This file checks the arguments and starts the call, call_follow.go waits
// for its stream and its result, and call_print.go prints them.

// interruptPatience limits each wait for a node after Ctrl-C.
const interruptPatience = 3 * time.Second

// methodCall is a call as the user has typed it.
type methodCall struct {
	class, key, method string
	argument           json.RawMessage // nil if there is none
}

func (m methodCall) workflow() string { return m.class + "." + m.method }

func newCall(c *client) *cobra.Command {
	var isText bool
	cmd := &cobra.Command{
		Use: "call CLASS/KEY METHOD [ARGUMENT]", Short: "Call a method of a stateful class, and print its stream and its result",
		Long: `Call a method of a stateful class. Print its stream as it arrives, and then its result. The key follows the first slash.

An ARGUMENT that is valid JSON is sent as JSON: 42, true, [1, 2] or {"a": 1}. Any other is sent as text, unless it begins with
{, [ or ", which is an error. @FILE and - read the ARGUMENT from a file or from standard input, without white space at its ends.
With --text, the ARGUMENT is always text, and only - has a special meaning. Put -- before a negative number.

-o json and -o yaml print one object at the end. -o jsonl first prints a line for each chunk, and for each restart of the method.

The exit code is 7 if the call fails, and 8 if it is cancelled. Ctrl-C cancels the call. --timeout limits only the time for which
no node answers.`,
		Example: "  limpet call chat/conv-17 say hello\n  limpet call cart/ada add '{\"name\": \"lamp\"}'\n  limpet call chat/conv-17 say --text 42",
		Args: func(cmd *cobra.Command, args []string) error {
			const required = 2
			switch {
			case len(args) < required:
				return cobra.ExactArgs(required)(cmd, args)
			case len(args) > required+1:
				return fmt.Errorf("unexpected argument %q: a method has only one, so put a text with spaces in quotes", args[required+1])
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			m, err := parseCall(args, isText, cmd.InOrStdin())
			if err != nil {
				return &exitError{code: exitUsage, err: err}
			}
			if err := c.checkMethod(cmd.Context(), m); err != nil {
				return err
			}
			runID, err := c.startCall(cmd.Context(), m)
			if err != nil {
				return err
			}
			return c.followCall(cmd.Context(), m, runID)
		},
	}
	cmd.Flags().BoolVar(&isText, "text", false, "send ARGUMENT as text, even if it looks like JSON or begins with @")
	return cmd
}

func parseCall(args []string, isText bool, stdin io.Reader) (m methodCall, err error) {
	m.class, m.key, _ = strings.Cut(args[0], "/")
	if m.class == "" || m.key == "" {
		return m, input.Invalid("CLASS/KEY", args[0], "must be a class, a slash and a key", "for example chat/conv-17")
	}
	m.class, m.method = strings.ToLower(m.class), strings.ToLower(args[1])
	for _, err := range []error{input.Name("CLASS", m.class), input.Text("KEY", m.key, definition.MaxStickyKeyBytes), input.Name("METHOD", m.method)} {
		if err != nil {
			return m, err
		}
	}
	if len(args) > 2 {
		m.argument, err = parseCallArgument(args[2], isText, stdin)
	}
	return m, err
}

// parseCallArgument returns the JSON for the ARGUMENT of a call.
func parseCallArgument(typed string, isText bool, stdin io.Reader) (json.RawMessage, error) {
	text := typed
	file, isFile := strings.CutPrefix(typed, "@")
	if namesFile := isFile && !isText; typed == "-" || namesFile {
		var err error
		if text, err = readText(stdin, file); err != nil {
			return nil, input.InvalidBecause("ARGUMENT", typed, err, "for a text that begins with @, use --text")
		}
	}
	looksLikeJSON := strings.IndexAny(strings.TrimSpace(text), `{["`) == 0 || json.Valid([]byte(text))
	if isText || !looksLikeJSON {
		return json.Marshal(text)
	}
	value, err := input.JSON("ARGUMENT", []byte(text))
	if err != nil {
		return nil, fmt.Errorf("%w; to send it as text, use --text", err)
	}
	if number := expression.FindOversizedNumber(value); number != "" {
		return nil, input.Invalid("ARGUMENT", number, "has a number that is too large for a 64-bit float", "send it as a text")
	}
	return value, nil
}

// checkMethod returns an error unless a worker has registered the method of a call.
func (c *client) checkMethod(ctx context.Context, m methodCall) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		found, err := a.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{Name: m.workflow()})
		if err != nil && status.Code(err) != codes.NotFound {
			return err
		}
		if !slices.ContainsFunc(found.GetWorkflows(), func(w *limpetv1.WorkflowInfo) bool { return classOf(w) == m.class }) {
			return unknownMethodError(ctx, a, m)
		}
		return nil
	})
}

// startCall starts the run of a call, and returns its ID. After Ctrl-C, it waits for the ID for up to interruptPatience, because
// the node may have started the run, and only the ID lets the command cancel it.
func (c *client) startCall(ctx context.Context, m methodCall) (runID string, err error) {
	envelope, err := json.Marshal(struct {
		Key   string          `json:"key"`
		Input json.RawMessage `json:"input,omitempty"`
	}{m.key, m.argument})
	if err != nil {
		return "", fmt.Errorf("encode the call: %w", err)
	}
	starting, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	defer giveUp()
	stopWatching := context.AfterFunc(ctx, func() { time.AfterFunc(interruptPatience, giveUp) })
	defer stopWatching()
	err = c.do(starting, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: m.workflow(), Input: string(envelope)})
		runID = res.GetId()
		return err
	})
	if err != nil && (starting.Err() != nil || exitCodeOf(err) == exitUnavailable) {
		check := commandWithValue("limpet key get {}", m.class+"/"+m.key)
		return "", fmt.Errorf("%w\nthe call may have started; to check, use `%s`", err, check)
	}
	return runID, err
}

// classOf returns the class of a method's workflow, in lower case. It returns "" for other workflows.
func classOf(w *limpetv1.WorkflowInfo) string {
	key := w.GetStickyKey()
	if _, ok := state.CallableMethod(w.GetName(), key.GetSpace(), key.GetExpression(), int(w.GetTasks())); !ok {
		return ""
	}
	return strings.ToLower(key.GetSpace())
}

// listMethods returns the sorted methods of each class. If a class has workers, it omits the methods that they no longer have.
// The list of a class with only ports is empty.
func listMethods(ctx context.Context, a limpetv1.AdminClient) (map[string][]string, error) {
	res, err := a.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{})
	registered, served := map[string][]string{}, map[string][]string{}
	for _, w := range res.GetWorkflows() {
		class := classOf(w)
		if class == "" {
			continue
		}
		method := strings.TrimPrefix(strings.ToLower(w.GetName()), class+".")
		registered[class] = append(registered[class], method)
		if w.GetWorkers() > 0 {
			served[class] = append(served[class], method)
		}
	}
	maps.Copy(registered, served)
	for class, methods := range registered {
		slices.Sort(methods)
		registered[class] = slices.DeleteFunc(methods, func(name string) bool { return name == limpetv1.LoadMethod })
	}
	return registered, err
}

func unknownMethodError(ctx context.Context, a limpetv1.AdminClient, m methodCall) error {
	classes, err := listMethods(ctx, a)
	if err != nil {
		return err
	}
	methods, hasClass := classes[m.class]
	switch {
	case hasClass && len(methods) == 0:
		err = fmt.Errorf("the class %s has only ports, and no method to call; send requests to /api/v1/port/%s/KEY/PORT/", m.class, m.class)
	case hasClass:
		err = fmt.Errorf("the class %s has no method %q; %s", m.class, m.method, offerNames(m.method, "methods", methods))
	case len(classes) > 0:
		err = fmt.Errorf("unknown class %q; %s", m.class, offerNames(m.class, "classes", slices.Sorted(maps.Keys(classes))))
	default:
		err = fmt.Errorf("unknown class %q: no worker has registered a class yet; start one, for example with `%s`, and wait until it is ready", m.class, quickstartFor(programName()).worker)
	}
	return &exitError{code: exitNotFound, err: err}
}

// offerNames suggests the name that is closest to typed, and lists the first names under a title.
func offerNames(typed, title string, names []string) string {
	const most = 20
	text := title + ": " + strings.Join(names[:min(most, len(names))], ", ")
	if len(names) > most {
		text += fmt.Sprintf(" and %d more", len(names)-most)
	}
	if near := input.Closest(typed, names); near != "" {
		text = fmt.Sprintf("did you mean %q? All %s", near, text)
	}
	return text
}
