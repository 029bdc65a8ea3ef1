package handbook

import (
	_ "embed"
	"strings"
)

//go:embed topics.txt
var topics string

// topicsByLink returns the phrases of topics.txt, by the link of their section.
func topicsByLink() map[string]string {
	phrasesByLink := map[string]string{}
	for line := range strings.Lines(topics) {
		if link, phrases, found := strings.Cut(line, ": "); found && !strings.HasPrefix(line, "#") {
			phrasesByLink[Prefix+link] = phrases
		}
	}
	return phrasesByLink
}

// synonyms has a line for each group of words that people use for one thing. A search for one word finds the others.
const synonyms = `
crash die dead kill
delete remove erase purge wipe
cancel abort interrupt stop
pay payment charge bill
twice duplicate double repeat deduplicate dedupe
approval approve confirm
conversation chat
timer alarm reminder delay
schedule cron recurring periodic
store persist save
big large size
limit maximum max
error exception failure
deploy rollout redeploy
browser frontend
login authentication auth
tls ssl https certificate
throttle rate
typescript javascript nodejs
go golang
kubernetes k8s helm
container docker
setting config configuration configure
performance latency throughput fast slow speed
memory ram
tenant tenancy multitenant
broadcast publish notify notification
parallel concurrent
stuck hang wait
class actor object instance
`

// synonymsByStem returns the stems of each group, by each stem in the group.
func synonymsByStem() map[string][]string {
	groups := map[string][]string{}
	for line := range strings.Lines(synonyms) {
		var group []string
		for word := range strings.FieldsSeq(line) {
			group = append(group, stemOf(word))
		}
		for _, stem := range group {
			groups[stem] = group
		}
	}
	return groups
}
