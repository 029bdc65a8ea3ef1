package main

import (
	"context"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// flagSuggestions returns the texts that the shell suggests for the values of flags. A word in upper case, such as
// WORKER, stands for the objects of this kind in the cluster. Words in lower case are the allowed values.
func flagSuggestions() map[string]string {
	words := func(names []string) string { return strings.ToLower(strings.Join(names, " ")) }
	return map[string]string{
		"worker": "WORKER", "to": "WORKER", "workflow": "WORKFLOW", "context": "CONTEXT", "space": "SPACE",
		"output":  words(output.Formats()),
		"on-lost": words(definition.OnLostNames()),
		"role":    words(choice.Names(auth.Roles())),
		"status":  words(choice.Names(runfilter.AllStatuses())),
		"lease":   words(choice.Names(state.LeaseStates())),
		"mode":    words(choice.Names(state.Modes())),
	}
}

// addCompletions adds shell completion for arguments and flags to cmd and its subcommands. The suggested names and IDs
// come from the cluster.
func (c *client) addCompletions(cmd *cobra.Command) {
	suggest := func(cmd *cobra.Command, word, begun string) ([]string, cobra.ShellCompDirective) {
		var out []string
		for _, x := range c.suggestions(cmd.Context(), word, begun) {
			if strings.HasPrefix(x, begun) {
				out = append(out, x)
			}
		}
		return out, cobra.ShellCompDirectiveNoFileComp
	}
	if cmd.CommandPath() == "limpet call" {
		cmd.ValidArgsFunction = c.completeCall
	}
	if names := requiredArgs(cmd); cmd.ValidArgsFunction == nil && cmd.Runnable() {
		cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, begun string) ([]string, cobra.ShellCompDirective) {
			switch {
			case len(args) >= len(names):
				return nil, cobra.ShellCompDirectiveNoFileComp
			case strings.HasPrefix(names[len(args)], "FILE"):
				return nil, cobra.ShellCompDirectiveDefault
			}
			return suggest(cmd, names[len(args)], begun)
		}
	}
	words := flagSuggestions()
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		word, ok := words[f.Name]
		if name, _ := pflag.UnquoteUsage(f); name == "SPACE/KEY" { // other commands have a flag --key for other keys
			word, ok = name, true
		}
		if !ok || f.Value.Type() != "string" {
			return
		}
		// This returns an error if the flag already has a completion function. The flag then keeps that function.
		_ = cmd.RegisterFlagCompletionFunc(f.Name, func(cmd *cobra.Command, _ []string, begun string) ([]string, cobra.ShellCompDirective) {
			return suggest(cmd, word, begun)
		})
	})
	for _, x := range cmd.Commands() {
		c.addCompletions(x)
	}
}

// completeCall suggests classes, keys and methods for `limpet call`.
func (c *client) completeCall(cmd *cobra.Command, args []string, begun string) ([]string, cobra.ShellCompDirective) {
	var out []string
	directive := cobra.ShellCompDirectiveNoFileComp
	switch len(args) {
	case 0:
		out = c.suggestions(cmd.Context(), "CLASS/KEY", begun)
		if !strings.Contains(begun, "/") {
			directive |= cobra.ShellCompDirectiveNoSpace // the key follows the class
		}
	case 1:
		class, _, _ := strings.Cut(args[0], "/")
		out = c.suggestions(cmd.Context(), "METHOD", class)
	}
	return slices.DeleteFunc(out, func(x string) bool { return !strings.HasPrefix(x, begun) }), directive
}

// suggestions returns the values that the shell can suggest for word. Names and IDs of objects in the cluster are
// followed by a tab and a description. The user waits for the suggestions, so the function never asks for a token, and
// returns nothing if the cluster does not answer quickly. begun is the text that the user has typed so far.
func (c *client) suggestions(ctx context.Context, word, begun string) (out []string) {
	if strings.ToLower(word) == word { // a list of allowed values
		return strings.Fields(word)
	}
	add := func(value string, about ...string) {
		if value != "" {
			out = append(out, input.Line(value)+"\t"+input.Line(strings.Join(about, " ")))
		}
	}
	if word == "CONTEXT" {
		if b, err := openContextStore(); err == nil {
			out = b.Names()
		}
		return out
	}
	const patience, most = 700 * time.Millisecond, 200
	quiet := *c
	quiet.silent, quiet.output, quiet.io = true, output.Table, stdio{strings.NewReader(""), io.Discard, io.Discard}
	_ = quiet.do(ctx, patience, func(ctx context.Context, a limpetv1.AdminClient) error {
		switch word {
		case "RUN":
			res, err := a.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: most})
			for _, r := range res.GetRuns() {
				add(r.GetId(), r.GetWorkflow(), r.GetStatus())
			}
			return err
		case "WORKER":
			res, err := a.ListWorkers(ctx, &limpetv1.ListWorkersRequest{})
			seen := map[string]int{}
			for _, w := range res.GetWorkers() {
				seen[w.GetName()]++
			}
			for _, w := range res.GetWorkers() {
				if seen[w.GetName()] == 1 {
					add(w.GetName(), w.GetStatus(), output.WorkerMode(w))
				} else {
					add(w.GetId(), w.GetName(), w.GetStatus(), output.WorkerMode(w))
				}
			}
			return err
		case "WORKFLOW":
			res, err := a.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{})
			for _, w := range res.GetWorkflows() {
				add(w.GetName(), w.GetSticky())
			}
			return err
		case "CLASS":
			res, err := a.ListClasses(ctx, &limpetv1.ListClassesRequest{})
			for _, class := range res.GetClasses() {
				add(class.GetName())
			}
			return err
		case "CLASS/KEY":
			if strings.Contains(begun, "/") {
				return suggestStickyKeys(ctx, a, false, begun, add)
			}
			classes, err := listMethods(ctx, a)
			for _, class := range slices.Sorted(maps.Keys(classes)) {
				add(class+"/", classes[class]...)
			}
			return err
		case "METHOD": // begun is the class
			classes, err := listMethods(ctx, a)
			for _, method := range classes[strings.ToLower(begun)] {
				add(method)
			}
			return err
		case "SPACE", "SPACE/KEY":
			return suggestStickyKeys(ctx, a, word == "SPACE", begun, add)
		case "NODE":
			res, err := a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
			for _, n := range res.GetNodes() {
				add(n.GetName(), n.GetState())
			}
			return err
		case "TOKEN":
			res, err := a.ListTokens(ctx, &limpetv1.ListTokensRequest{})
			for _, t := range res.GetTokens() {
				add(t.GetId(), t.GetName(), t.GetRole(), t.GetState())
			}
			return err
		}
		return nil
	})
	return out
}

// suggestStickyKeys calls add for the spaces of sticky keys, or for the first keys whose names start with begun.
func suggestStickyKeys(ctx context.Context, a limpetv1.AdminClient, onlySpaces bool, begun string, add func(value string, about ...string)) error {
	req := &limpetv1.ListStickyKeysRequest{Limit: 200, Prefix: begun}
	res, err := a.ListStickyKeys(ctx, req)
	if onlySpaces {
		for _, s := range res.GetSpaces() {
			add(s.GetSpace(), strconv.FormatInt(s.GetKeys(), 10), "key(s)")
		}
		return err
	}
	for _, k := range res.GetKeys() {
		if k.GetName() == input.Line(k.GetName()) { // an escaped name would be another key
			add(k.GetName(), k.GetState(), k.GetWorkerName())
		}
	}
	return err
}
