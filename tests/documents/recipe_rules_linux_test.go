package documents

import (
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type argumentRules = map[string]func(argument any) bool

// rulesOfRecipes has the rules of each recipe, by the name of its page.
var rulesOfRecipes = map[string]recipeRules{
	"pay-once": {
		keys:    map[string]string{"order": "KEY"},
		accepts: argumentRules{"pay": isAmount, "charge": isForTimers},
		use:     func(r *round, _ string) { r.call("order/KEY/pay", "4000", "other_amount") },
		check:   checkPayment,
	},
	"wait-for-approval": {
		keys:    map[string]string{"refund": "KEY"},
		accepts: argumentRules{"ask": isAmount, "decide": hasType[bool]},
		use: func(r *round, user string) {
			r.call("refund/KEY/ask", "4000", "other_amount")
			r.call("refund/KEY/decide", strconv.FormatBool(user != "bob"))
		},
		check: checkApproval,
	},
	"outbox": {
		keys:    map[string]string{"customer": "KEY", "warehouse": "main"},
		accepts: argumentRules{"buy": isShortText, "deliver": isForTimers},
		use:     buyUntilDelivery,
		check:   checkOutbox,
	},
	"long-history": {
		keys:    map[string]string{"assistant": "KEY"},
		accepts: argumentRules{"say": isShortText},
		use:     func(r *round, user string) { r.call("assistant/KEY/say", strconv.Quote(user)) },
		check:   checkHistory,
	},
	"list-conversations": {
		keys:  map[string]string{"thread": "KEY"},
		use:   func(r *round, user string) { r.call("thread/KEY/say", strconv.Quote(strings.Repeat(user, 30))) },
		check: checkTitle,
	},
	"rename-field": {
		keys:    map[string]string{"profile": "KEY"},
		accepts: argumentRules{"rename": hasType[string]},
		prepare: func(r *round) {
			r.dir.run(`echo '{"class":"profile","key":"` + r.key + `","state":{"name":"Old"}}' | limpet key import`)
		},
		use:   func(r *round, _ string) { r.call("profile/KEY/greet", "") },
		check: checkNickname,
	},
	"delete-user": {
		keys:    map[string]string{"diary": "KEY"},
		accepts: argumentRules{"write": hasType[string]},
		use:     func(r *round, user string) { r.call("diary/KEY/write", strconv.Quote(user)) },
		check:   checkDiary,
	},
	"presence": {
		keys:    map[string]string{"lobby": "KEY"},
		accepts: argumentRules{"sweep": isForTimers},
		use:     stayInLobby,
		check: func(r *round) {
			if key := r.export("lobby"); !reflect.DeepEqual(key.State["present"], []any{}) && key.Timers == nil {
				r.errorf("no timer will remove the users in %v", key.State)
			}
		},
	},
}

func isForTimers(any) bool { return false }

func hasType[T any](argument any) bool {
	_, ok := argument.(T)
	return ok
}

func isAmount(argument any) bool {
	cents, ok := argument.(float64)
	return ok && cents == math.Trunc(cents) && cents > 0 && cents <= 1_000_000
}

func isShortText(argument any) bool {
	text, ok := argument.(string)
	return ok && len(text) <= 10_000
}

// checkPayment asserts that the bank was asked once, for the amount of every call of pay that has completed.
func checkPayment(r *round) {
	if state := r.awaitTimers("order"); state["status"] != "paid" {
		r.errorf("the order has the state %v", state)
	}
	log, err := os.ReadFile(filepath.Join(r.dir.path, "worker.log"))
	if err != nil {
		r.t.Fatal(err)
	}
	charges := regexp.MustCompile(`charging (.*) cents for `+r.key).FindAllStringSubmatch(string(log), -1)
	for _, cents := range r.argumentsOf("pay") {
		if len(charges) != 1 || charges[0][1] != fmt.Sprint(cents) {
			r.errorf("pay %.60v has completed, but the bank has got %.60q", fmt.Sprint(cents), charges)
		}
	}
}

// checkApproval asserts that all callers agree about the amount and the decision, and that a caller has made this decision.
func checkApproval(r *round) {
	key := r.export("refund")
	status := key.State["status"]
	if !slices.Contains(r.argumentsOf("decide"), any(status == "approved")) || key.Timers != nil {
		r.errorf("the refund is %v after the decisions %v", key, r.argumentsOf("decide"))
	}
	for _, c := range r.callsOf("decide") {
		if c.output != status && c.output != "new" {
			r.errorf("decide has returned %v, but the refund is %v", c.output, status)
		}
	}
	for _, cents := range r.argumentsOf("ask") {
		if !reflect.DeepEqual(cents, key.State["cents"]) {
			r.errorf("ask %.60v has completed, but the refund is %v", fmt.Sprint(cents), key.State)
		}
	}
}

// deliveredItems returns the items in the warehouse that the users of this round have bought.
func deliveredItems(r *round) []any {
	var key storedKey
	r.send(r.node, http.MethodGet, "state/warehouse/main", "", &key)
	items, _ := key.State["items"].([]any)
	return slices.DeleteFunc(items, func(item any) bool {
		if !isShortText(item) {
			r.errorf("the warehouse has the item %.60v", fmt.Sprint(item))
		}
		return !strings.HasPrefix(fmt.Sprint(item), r.key)
	})
}

// buyUntilDelivery calls buy without a pause, until the warehouse has got some of the round's items.
func buyUntilDelivery(r *round, user string) {
	delivered := make(chan struct{})
	go func() {
		defer close(delivered)
		for end := time.Now().Add(testkit.Patience); len(deliveredItems(r)) < 10 && !r.t.Failed(); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(end) {
				r.errorf("the outbox doesn't deliver while callers keep buying")
			}
		}
	}()
	for n := 0; ; n++ {
		select {
		case <-delivered:
			return
		default:
			r.call("customer/KEY/buy", fmt.Sprintf(`"KEY %s %d"`, user, n))
		}
	}
}

// checkOutbox asserts that each item has arrived once, in the order of the numbers that buy has returned.
func checkOutbox(r *round) {
	r.call("customer/KEY/buy", `"KEY last"`) // after all calls of the stranger
	r.awaitTimers("customer")
	purchases := r.callsOf("buy")
	want := make([]any, len(purchases))
	for _, c := range purchases {
		number, _ := c.output.(float64)
		if number < 1 || int(number) > len(want) {
			r.t.Fatalf("%s: buy has returned %v, after %d purchases", r.key, c.output, len(want))
		}
		if text, _ := c.argument.(string); strings.HasPrefix(text, "KEY") {
			want[int(number)-1] = strings.Replace(text, "KEY", r.key, 1)
		}
	}
	want = slices.DeleteFunc(want, func(item any) bool { return item == nil })
	if got := deliveredItems(r); !slices.Equal(got, want) {
		r.errorf("the warehouse has %d of %d items, or another order: %v", len(got), len(want), got)
	}
	// A call that replaces the timer cancels the timer's waiting call. Then it depends on luck whether a try gets its turn.
	if runs := r.dir.run(`limpet run list --no-headers --workflow customer.deliver --status CANCELLED 2>> runs.log`); runs != "" {
		r.errorf("buy has replaced a waiting timer:\n%s", runs)
	}
}

// checkHistory asserts that the history has each text once, followed by its answer.
func checkHistory(r *round) {
	messages, _ := r.call("assistant/KEY/page", "0").([]any)
	calls := r.callsOf("say")
	if len(messages) != 2*len(calls) {
		r.errorf("the history has %d messages after %d calls", len(messages), len(calls))
	}
	for _, c := range calls {
		turn := []any{map[string]any{"role": "user", "text": c.argument}, map[string]any{"role": "assistant", "text": c.output}}
		if !slices.ContainsFunc(slices.Collect(slices.Chunk(messages, 2)), func(got []any) bool { return reflect.DeepEqual(got, turn) }) {
			r.errorf("the history lacks the turn %v", turn)
		}
	}
}

// checkTitle asserts that the title is the beginning of a caller's text, and that it has never changed.
func checkTitle(r *round) {
	title, _ := r.export("thread").State["title"].(string)
	isSource := func(argument any) bool {
		text, _ := argument.(string)
		return text != "" && fmt.Sprintf("%.40s", text) == title
	}
	if !slices.ContainsFunc(r.argumentsOf("say"), isSource) {
		r.errorf("no text begins with the title %q", title)
	}
	for _, c := range r.callsOf("say") {
		if c.output != title && c.output != "" {
			r.errorf("say has returned %v, but the title is %q", c.output, title)
		}
	}
}

// checkNickname asserts that each greeting has the old name or a new name, and that the latest name stays.
func checkNickname(r *round) {
	greetings := []any{"Hello, Old"}
	for _, name := range r.argumentsOf("rename") { // only the stranger renames, so these calls are in order
		greetings = append(greetings, fmt.Sprint("Hello, ", name))
	}
	for _, c := range r.callsOf("greet") {
		if !slices.Contains(greetings, c.output) {
			r.errorf("nobody has chosen the name in %q", c.output)
		}
	}
	if got, want := r.call("profile/KEY/greet", ""), greetings[len(greetings)-1]; got != want {
		r.errorf("the greeting is %.60q, want %.60q", got, want)
	}
}

// checkDiary asserts that the diary has only its callers' texts, and that its deletion leaves nothing.
func checkDiary(r *round) {
	length := r.call("diary/KEY/write", `"last"`)
	entries, texts := r.readList("diary", "entries"), r.argumentsOf("write")
	if length != float64(len(entries)) || len(entries) != len(texts) {
		r.errorf("the diary has %d entries after %d texts, and write has returned %v", len(entries), len(texts), length)
	}
	for _, entry := range entries {
		if !hasType[string](entry) || !slices.Contains(texts, entry) {
			r.errorf("the diary has the entry %v", entry)
		}
	}
	r.dir.run("limpet key delete --yes diary/" + r.key)
	if key, entries := r.export("diary"), r.readList("diary", "entries"); key.State != nil || len(entries) > 0 {
		r.errorf("the deletion has left %v and %v", key, entries)
	}
}

// stayInLobby sends heartbeats with a ticket. It asserts that no user appears twice, or disappears within 30 seconds.
func stayInLobby(r *round, user string) {
	var ticket struct {
		Ticket string `json:"ticket"`
		URL    string `json:"url"`
	}
	r.send(r.node, http.MethodPost, "tickets", `{"class": "lobby", "key": "KEY", "methods": ["here"], "user": "`+user+`"}`, &ticket)
	began, earlier := time.Now(), []any{}
	for range 4 {
		output, _ := r.try(httpPort{ticket.URL, ticket.Ticket}, "lobby/KEY/here", "")
		present, _ := output.([]any)
		if i := slices.Index(present, any(user)); i < 0 || slices.Contains(present[i+1:], any(user)) {
			r.errorf("%s has got the list %v", user, output)
		}
		hasLeft := func(other any) bool { return !slices.Contains(present, other) }
		if slices.ContainsFunc(earlier, hasLeft) && time.Since(began) < 30*time.Second {
			r.errorf("the list has changed from %v to %v", earlier, present)
		}
		earlier = present
	}
}
