package server

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	replicated "github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file finds settings and environment variables that have no effect. Nodes with them must keep starting, so they
// only cause warnings.

// addMistake adds a warning about something that is certainly not meant, and for which `limpet config validate` fails.
func (s *Settings) addMistake(text string) {
	s.Warnings = append(s.Warnings, text)
	s.mistakes++
}

// variableName returns the name of the environment variable for a setting.
func variableName(setting string) string {
	return "LIMPET_" + strings.ToUpper(strings.ReplaceAll(setting, "-", "_"))
}

// otherVariables matches the environment variables with the prefix LIMPET_ that are no settings: variables of client
// commands and of tools, and variables that Kubernetes adds for each service.
var otherVariables = regexp.MustCompile(
	`^LIMPET_(ADDR|URL|TOKEN|TLS|TLS_(CA|SERVER_NAME|CLIENT_CERT|CLIENT_KEY)|AGENT|IDENTITY|DISK|BIN|BUG|PROGRAM|VERSION|DEV_TLS|(LAB|TEST)(_.*)?|(.*_)?(PORT|SERVICE)(_.*)?)$`)

// checkVariableNames warns about each environment variable that has the prefix of a setting, but an unknown name. environ contains
// texts of the form NAME=VALUE.
func (s *Settings) checkVariableNames(environ []string) {
	names := slices.Sorted(maps.Keys(knownSettings()))
	for _, pair := range slices.Sorted(slices.Values(environ)) {
		variable, _, _ := strings.Cut(pair, "=")
		rest, ok := strings.CutPrefix(strings.ToUpper(variable), "LIMPET_")
		near := input.Closest(input.Cut(rest, input.MaxName), names)
		switch text := "environment variable " + input.Line(variable) + " is ignored"; {
		case !ok, near != "" && variable == variableName(near), otherVariables.MatchString(variable):
		case rest == "CONFIG":
			s.Warnings = append(s.Warnings, text+"; name the settings file with --config")
		case near != "":
			s.addMistake(text + "; did you mean " + variableName(near) + "?")
		default:
			s.Warnings = append(s.Warnings, text+", because it is no setting")
		}
	}
}

// checkDependentSettings warns about each setting that has no effect without another one.
func (s *Settings) checkDependentSettings() error {
	for _, x := range []struct{ name, needs string }{
		{"backup-every", "backup-dir"},
		{"backup-keep", "backup-dir"},
		{"oidc-scopes", "oidc-issuer"},
		{"oidc-groups-claim", "oidc-issuer"},
		{"browser-origins", "browser"},
	} {
		if origin := s.valueSources[x.name]; origin != "" && s.flags.Lookup(x.needs).Value.String() == "" {
			s.Warnings = append(s.Warnings, origin+" has no effect without "+x.needs)
		}
	}
	return nil
}

// ignoredInitialValues returns a warning for each setting that applies only to a new cluster, if it is set and the
// cluster has another value.
func (s *Settings) ignoredInitialValues(cluster *replicated.Settings) (out []string) {
	for _, x := range []struct {
		name     string
		own, now any
	}{
		{"cancel-children", s.CancelChildren, cluster.CancelChildren},
		{"delivery-timeout", s.DeliveryTimeout, cluster.DeliveryTimeout},
		{"max-live-bytes", replicated.Chosen(s.MaxLiveBytes), cluster.LiveBytes()},
		{"max-live-runs", s.MaxLiveRuns, cluster.LiveRuns()},
		{"memory-age", s.MemoryAge, cluster.RetentionAge},
		{"memory-runs", s.MemoryRuns, cluster.RetentionRuns},
		{"soft-patience", s.SoftPatience, cluster.SoftPatience},
	} {
		own := fmt.Sprint(x.own)
		if origin := s.valueSources[x.name]; origin != "" && own != fmt.Sprint(x.now) && own != "0" && own != "0s" { // 0 stands for the default
			out = append(out, fmt.Sprintf("%s is %s, but applies only to a new cluster, and this cluster has %v; to change it, use `limpet settings set %s=%s`",
				origin, own, x.now, x.name, own))
		}
	}
	return out
}
