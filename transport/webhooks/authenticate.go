// Package webhooks authenticates the calls that other services make to webhooks, and converts them to events. The key,
// scope and payload of an event depend only on the call and the webhook.
package webhooks

import (
	"crypto/hmac"
	"crypto/md5"  //nolint:gosec // HMAC-MD5 is still secure, and some senders support nothing better
	"crypto/sha1" //nolint:gosec // HMAC-SHA1 is still secure, and some senders support nothing better
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"hash"
	"net/http"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// Call is a call to a webhook. Body contains the received bytes, because signatures are computed from them.
type Call struct {
	Header http.Header
	Body   []byte
	At     time.Time
}

// These constants limit how far the time in a signed call may differ from the clock of the node. Otherwise, somebody
// who has intercepted a call could send it again later.
const (
	maxClockSkew       = 5 * time.Minute
	maxStripeClockSkew = 10 * time.Minute
)

// Headers that contain the signatures of services, and their times and ids.
const (
	stripeSignature = "Stripe-Signature"
	slackSignature  = "X-Slack-Signature"
	slackTime       = "X-Slack-Request-Timestamp"
	svixID          = "Svix-Id"
	svixTime        = "Svix-Timestamp"
	svixSignature   = "Svix-Signature"

	// The Standard Webhooks specification has other names for the headers of Svix.
	standardWebhooksID        = "Webhook-Id"
	standardWebhooksTime      = "Webhook-Timestamp"
	standardWebhooksSignature = "Webhook-Signature"
)

// HasOwnHeaders reports whether this package knows in which headers a service sends its signature. For all other
// services, the webhook must name the header.
func HasOwnHeaders(from limpetv1.WebhookSource) bool {
	return from == limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE || from == limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK || from == limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX
}

// Authenticate returns nil if the call proves that its sender knows the webhook's secret.
func (c *Call) Authenticate(x *trigger.Webhook, secret []byte) *Refusal {
	switch x.Auth.Type {
	case limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_BASIC:
		name, password, ok := (&http.Request{Header: c.Header}).BasicAuth()
		return compareSecret(ok, []byte(name+":"+password), secret)
	case limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY:
		key := c.Header.Get(x.Auth.Header)
		return compareSecret(key != "", []byte(key), secret)
	case limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_HMAC:
		switch x.Source { //nolint:exhaustive // all other sources sign only the body
		case limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE:
			return c.checkStripe(secret)
		case limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK:
			return c.checkSlack(secret)
		case limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX:
			return c.checkSvix(secret)
		}
		return c.checkBodySignature(&x.Auth, secret)
	case limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_UNSPECIFIED:
	}
	return newRefusal(WrongProof) // a newer version has stored a type of authentication that this version doesn't know
}

// compareSecret checks a secret that the call itself contains. The comparison takes the same time for every wrong
// secret, so that callers can't guess the secret step by step.
func compareSecret(ok bool, got, want []byte) *Refusal {
	if !ok {
		return newRefusal(MissingProof)
	}
	a, b := sha256.Sum256(got), sha256.Sum256(want)
	if subtle.ConstantTimeCompare(a[:], b[:]) != 1 {
		return newRefusal(WrongProof)
	}
	return nil
}

// checkBodySignature checks a signature that covers only the body.
func (c *Call) checkBodySignature(a *trigger.WebhookAuth, secret []byte) *Refusal {
	text := strings.TrimSpace(c.Header.Get(a.Header))
	if text == "" {
		return newRefusal(MissingProof)
	}
	for _, prefix := range []string{"sha1=", "sha256=", "sha512=", "md5="} {
		if rest, ok := strings.CutPrefix(text, prefix); ok {
			text = rest
			break
		}
	}
	sum, err := decodeSignature(a.Encoding, text)
	if err != nil {
		return newRefusal(MalformedProof)
	}
	return checkSignatures(hashFunction(a.Algorithm), secret, [][]byte{sum}, c.Body)
}

func decodeSignature(e limpetv1.WebhookEncoding, text string) ([]byte, error) {
	switch e { //nolint:exhaustive // all other signatures are hexadecimal
	case limpetv1.WebhookEncoding_WEBHOOK_ENCODING_BASE64:
		return base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "="))
	case limpetv1.WebhookEncoding_WEBHOOK_ENCODING_BASE64URL:
		return base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	}
	return hex.DecodeString(text)
}

func hashFunction(a limpetv1.WebhookAlgorithm) func() hash.Hash {
	switch a { //nolint:exhaustive // all other signatures use SHA-256
	case limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA1:
		return sha1.New
	case limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA512:
		return sha512.New
	case limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_MD5:
		return md5.New
	}
	return sha256.New
}

// checkSignatures returns nil if one of the signatures is the HMAC of the joined parts.
func checkSignatures(algorithm func() hash.Hash, secret []byte, signatures [][]byte, parts ...[]byte) *Refusal {
	mac := hmac.New(algorithm, secret)
	for _, part := range parts {
		_, _ = mac.Write(part) // a hash never returns an error
	}
	want, right := mac.Sum(nil), 0
	for _, got := range signatures {
		right |= subtle.ConstantTimeCompare(got, want)
	}
	if right != 1 {
		return newRefusal(WrongProof)
	}
	return nil
}

// checkTime returns nil if a time in Unix seconds is close enough to the node's clock.
func (c *Call) checkTime(header, value, seconds string, window time.Duration) *Refusal {
	at, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil {
		return newRefusalWithError(MalformedProof, input.Invalid(header, value, "must contain a time in Unix seconds", ""))
	}
	// Compare seconds, because the caller can send any time, and the difference may be too large for a Duration.
	now, most := c.At.Unix(), int64(window/time.Second)
	switch {
	case at < now-most:
		return newRefusalWithError(TooOld, input.Invalid(header, value, "the time in it must be at most "+window.String()+" ago", "send the request again with a new signature"))
	case at > now+most:
		return newRefusalWithError(TooNew, input.Invalid(header, value, "the time in it must be at most "+window.String()+" ahead", "correct the clock of the sender or of this node"))
	}
	return nil
}

// maxSignatures limits how many signatures of one call are checked. Senders that are changing their secret send two.
const maxSignatures = 16

// checkStripe checks a header of the form "t=TIME,v1=SIGNATURE,v1=SIGNATURE". The signature covers the time, a dot and
// the body.
func (c *Call) checkStripe(secret []byte) *Refusal {
	value := c.Header.Get(stripeSignature)
	if value == "" {
		return newRefusalWithError(MissingProof, input.Invalid(stripeSignature, "", "must not be empty", ""))
	}
	at, signatures := "", [][]byte(nil)
	for part := range strings.SplitSeq(value, ",") {
		name, text, _ := strings.Cut(strings.TrimSpace(part), "=")
		if name == "t" {
			at = text
		}
		if sum, err := hex.DecodeString(text); name == "v1" && err == nil && len(sum) > 0 && len(signatures) < maxSignatures {
			signatures = append(signatures, sum)
		}
	}
	if len(signatures) == 0 {
		return newRefusalWithError(MalformedProof, input.Invalid(stripeSignature, value, "must contain a v1 signature", "for example t=1700000000,v1=..."))
	}
	if no := c.checkTime(stripeSignature, value, at, maxStripeClockSkew); no != nil {
		return no
	}
	return checkSignatures(sha256.New, secret, signatures, []byte(at+"."), c.Body)
}

// checkSlack checks a signature of "v0:TIME:BODY". The sender gets the same error for every mistake in the signature.
func (c *Call) checkSlack(secret []byte) *Refusal {
	at, value := c.Header.Get(slackTime), c.Header.Get(slackSignature)
	if at == "" || value == "" {
		return newRefusal(MissingProof)
	}
	text, ok := strings.CutPrefix(value, "v0=")
	sum, err := hex.DecodeString(text)
	if !ok || err != nil {
		return newRefusal(MalformedProof)
	}
	if no := c.checkTime(slackTime, at, at, maxClockSkew); no != nil {
		return newRefusal(no.Reason)
	}
	return checkSignatures(sha256.New, secret, [][]byte{sum}, []byte("v0:"+at+":"), c.Body)
}

// checkSvix checks signatures of "ID.TIME.BODY". The header can contain several signatures of the form "v1,SIGNATURE",
// of which one must be right. The secret consists of "whsec_" and a key in Base64.
func (c *Call) checkSvix(secret []byte) *Refusal {
	id, at, value := c.Header.Get(svixID), c.Header.Get(svixTime), c.Header.Get(svixSignature)
	if id == "" && at == "" && value == "" {
		id, at, value = c.Header.Get(standardWebhooksID), c.Header.Get(standardWebhooksTime), c.Header.Get(standardWebhooksSignature)
	}
	for _, x := range [][2]string{{svixID, id}, {svixTime, at}, {svixSignature, value}} {
		if x[1] == "" {
			return newRefusalWithError(MissingProof, input.Invalid(x[0], "", "must not be empty", ""))
		}
	}
	if no := c.checkTime(svixTime, at, at, maxClockSkew); no != nil {
		return no
	}
	var signatures [][]byte
	for part := range strings.FieldsSeq(value) {
		version, text, _ := strings.Cut(part, ",")
		if sum, err := base64.StdEncoding.DecodeString(text); version == "v1" && err == nil && len(sum) > 0 && len(signatures) < maxSignatures {
			signatures = append(signatures, sum)
		}
	}
	if len(signatures) == 0 {
		return newRefusalWithError(MalformedProof, input.Invalid(svixSignature, value, "must contain a v1 signature", "for example v1,..."))
	}
	key, err := SvixKey(string(secret))
	if err != nil {
		return newRefusal(WrongProof) // can't happen, because the secret was checked when the webhook was created
	}
	return checkSignatures(sha256.New, key, signatures, []byte(id+"."+at+"."), c.Body)
}

// minKeySize is the minimum length of a Svix key in bytes. If a template inserts an empty variable, only "whsec_" is
// left, and anybody could sign with that.
const minKeySize = 16

// SvixKey returns the signing key that a Svix secret contains.
func SvixKey(secret string) ([]byte, error) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(secret, "whsec_"))
	if err == nil && len(key) < minKeySize {
		err = errors.New("the key is too short")
	}
	return key, err
}

// AuthenticateHeader checks the header of a call before its body has been read. It returns nil if the header is right,
// or if the signature can only be checked together with the body.
func (c *Call) AuthenticateHeader(x *trigger.Webhook, secret []byte) *Refusal {
	signs := x.Auth.Type == limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_HMAC
	if signs && x.Source == limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK {
		return nil // Slack sends its first request, the challenge, without a signature
	}
	no := c.Authenticate(x, secret)
	if signs && no != nil && no.Reason == WrongProof {
		return nil
	}
	return no
}
