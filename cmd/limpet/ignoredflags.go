package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// A flag can be valid and still have no effect: it is empty, it is repeated, or it doesn't apply in combination with
// other flags. Scripts that work today may contain such flags, so the command only warns. It refuses to run only if it
// would start or change other runs or keys than the user meant.

// flagCondition describes flags that have no effect in some case.
type flagCondition struct {
	flags []string
	// areIgnored reports whether the flags have no effect in this call. when describes this case for the user.
	areIgnored bool
	when       string
}

// flagConditions returns the conditions for the flags of a command, evaluated for the present call.
func flagConditions(cmd *cobra.Command, args []string) []flagCondition {
	value := func(name string) string { return strings.ToLower(cmd.Flags().Lookup(name).Value.String()) }
	local := flagCondition{[]string{"addr", "context", "token", "token-file"}, true, "for this command, which doesn't connect to an existing cluster"}
	switch strings.TrimPrefix(cmd.CommandPath(), "limpet ") {
	case "agent":
		return []flagCondition{
			{[]string{"gossip", "advertise-gossip"}, value("no-gossip") == "true", "with --no-gossip"},
			{[]string{"restart-max"}, value("restart") == "never", "with --restart never"},
		}
	case "check":
		return []flagCondition{{[]string{"disk-warning", "disk-critical", "limit-warning", "limit-critical"}, value("node") == "true", "with --node"}}
	case "dev":
		return []flagCondition{
			local,
			{[]string{"demo-runs", "demo-step"}, value("demo") == "false", "without --demo"},
			{[]string{"watch", "ignore", "drain-timeout"}, len(args) == 0, "without a CMD"},
		}
	case "call":
		return []flagCondition{{[]string{"text"}, len(args) < 3, "without an ARGUMENT"}}
	case "keygen", "recover", "snapshot inspect", "tls cert", "tls init":
		return []flagCondition{local}
	case "run trigger", "worker drain":
		return []flagCondition{{[]string{"timeout"}, value("wait") == "true", "with --wait"}}
	case "plan worker drain":
		return []flagCondition{{[]string{"reason", "wait"}, true, "in a plan"}}
	case "explain":
		return []flagCondition{{[]string{"code", "limit"}, len(args) > 0, "with an ID"}, {[]string{"kind"}, len(args) == 0, "without an ID"}}
	case "lab run":
		return []flagCondition{
			local,
			{[]string{"times"}, value("random") == "true", "with --random"},
			{[]string{"newer"}, !strings.Contains(value("scenario"), "upgrade"), "without the scenario upgrade"},
		}
	case "run cancel":
		return []flagCondition{{[]string{"limit"}, len(args) > 0, "with a RUN"}}
	case "run replay", "run retry":
		return []flagCondition{{[]string{"limit", "rate", "by-end"}, len(args) > 0, "with a RUN"}}
	case "run list":
		return []flagCondition{{[]string{"limit"}, value("count") == "true", "with --count"}}
	case "webhook create":
		hasOwnHeaders := value("auth") == "hmac" && slices.Contains([]string{"stripe", "slack", "svix"}, value("source"))
		return []flagCondition{
			{[]string{"username"}, value("auth") != "basic", "without --auth BASIC"},
			{[]string{"header"}, value("auth") == "basic", "with --auth BASIC"},
			{[]string{"algorithm", "encoding"}, value("auth") != "hmac", "without --auth HMAC"},
			{[]string{"header"}, hasOwnHeaders, "with this --source"},
		}
	}
	return nil
}

// checkIgnoredFlags warns about each flag of a call that has no effect.
func (c *client) checkIgnoredFlags(cmd *cobra.Command, args []string) error {
	flags := cmd.Flags()
	conditions := flagConditions(cmd, args)
	if c.token != "" {
		conditions = append(conditions, flagCondition{[]string{"token-file"}, true, "with --token"})
	}
	for _, x := range conditions {
		for _, name := range x.flags {
			if x.areIgnored && flags.Changed(name) {
				c.warn(fmt.Sprintf("--%s has no effect %s", name, x.when))
			}
		}
	}
	var errs []error
	for _, name := range repeatedFlags(flags, c.commandLine) {
		switch {
		case selectsRunsToChange(cmd, name):
			errs = append(errs, fmt.Errorf("--%s is given more than once: must be given once, because only the last value would select runs", name))
		case selectsStoredKeys(cmd, name):
			errs = append(errs, fmt.Errorf("--%s is given more than once: must be given once, because only the last value would select keys", name))
		default:
			c.warn(fmt.Sprintf("--%s is given more than once, and only the last value counts", name))
		}
	}
	isNode := flags.Lookup("config") != nil // for a node, an empty flag overrides the settings file
	flags.Visit(func(f *pflag.Flag) {
		switch {
		case isNode || strings.TrimSpace(f.Value.String()) != "":
		case isInputOfNewRuns(cmd, f.Name):
			errs = append(errs, fmt.Errorf("--%s is empty: must be a JSON object, @FILE or -; for no data, use {}", f.Name))
		case selectsRunsToChange(cmd, f.Name) && f.Name != "status":
			errs = append(errs, fmt.Errorf("--%s is empty: must have a value, because the command would otherwise select all runs", f.Name))
		case selectsStoredKeys(cmd, f.Name):
			errs = append(errs, fmt.Errorf("--%s is empty: must have a value; for a whole class, name the class, and omit --prefix", f.Name))
		case f.Name == "tenant" || f.Name == "context": // an empty variable in a script must not choose whose data is used
			errs = append(errs, fmt.Errorf("--%s is empty: must have a value; for the default %[1]s, omit the flag", f.Name))
		case f.DefValue == "" || acceptsFile(f):
			c.warn(fmt.Sprintf("--%s is empty, so it has no effect", f.Name))
		}
	})
	if len(errs) > 0 {
		return &exitError{code: exitUsage, err: errors.Join(errs...)}
	}
	return nil
}

// isInputOfNewRuns reports whether a flag contains the input of the runs that a command starts, now or later.
func isInputOfNewRuns(cmd *cobra.Command, flag string) bool {
	switch cmd.CommandPath() {
	case "limpet run trigger", "limpet schedule create":
		return flag == "input"
	case "limpet event push":
		return flag == "payload"
	}
	return false
}

// selectsRunsToChange reports whether a flag belongs to the filter of a command that cancels, replays or retries runs.
func selectsRunsToChange(cmd *cobra.Command, flag string) bool {
	return cmd.Annotations[bulkAnnotation] != "" && slices.Contains(runFilterFlags(), flag)
}

// selectsStoredKeys reports whether a flag selects the keys that a command exports or deletes.
func selectsStoredKeys(cmd *cobra.Command, flag string) bool {
	return slices.Contains([]string{"limpet key export", "limpet key delete"}, cmd.CommandPath()) && (flag == "prefix" || flag == "all")
}

// repeatedFlags returns the sorted names of the flags that take one value, but have different ones in a command line.
func repeatedFlags(flags *pflag.FlagSet, commandLine []string) []string {
	last, repeated := map[string]string{}, map[string]bool{}
	again := pflag.NewFlagSet("", pflag.ContinueOnError)
	again.AddFlagSet(flags)
	// The command line was parsed before, so it is valid. This call sets no values.
	_ = again.ParseAll(commandLine, func(f *pflag.Flag, value string) error {
		_, isList := f.Value.(pflag.SliceValue)
		if before, ok := last[f.Name]; ok && before != value && !isList {
			repeated[f.Name] = true
		}
		last[f.Name] = value
		return nil
	})
	return slices.Sorted(maps.Keys(repeated))
}

// warningConn is a connection that passes the warnings in the answers of nodes to warn.
type warningConn struct {
	grpc.ClientConnInterface
	warn func(text string)
	mu   sync.Mutex // serializes the calls of warn, because some commands make several calls at once
}

// Invoke implements [grpc.ClientConnInterface].
func (c *warningConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	var header metadata.MD
	err := c.ClientConnInterface.Invoke(ctx, method, args, reply, append(slices.Clip(opts), grpc.Header(&header))...)
	for _, text := range header.Get(limpetv1.HeaderWarning) {
		c.mu.Lock()
		c.warn(input.Line(text))
		c.mu.Unlock()
	}
	return err
}
