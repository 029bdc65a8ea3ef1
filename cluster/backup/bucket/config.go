// Package bucket stores backups in a bucket of an object store with the S3 protocol.
//
// A location has the form s3://BUCKET/PREFIX?endpoint=URL&region=REGION. Missing parameters come from the usual AWS
// environment variables. Credentials are never part of a location. They come from a file or from the environment.
package bucket

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

// Scheme is the beginning of each location.
const Scheme = "s3://"

// Config contains the settings of a [Bucket].
type Config struct {
	// Location is s3://BUCKET/PREFIX, with the optional query parameters endpoint, region and insecure.
	Location string
	// CredentialsFile is the name of a file with the format of ~/.aws/credentials. If it is empty, the credentials come
	// from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, from ~/.aws/credentials, or from the role of the machine.
	CredentialsFile string
	// Getenv returns the value of an environment variable.
	Getenv func(name string) string
	// OnRetry receives the error of each request that will be repeated. It may be nil.
	OnRetry func(error)

	dial dialFunc // replaces the network in tests
}

// Redact returns a location without credentials, so that it can be logged.
func Redact(location string) string {
	if at := strings.LastIndexByte(location, '@'); at >= 0 { // look for the last @, because a secret may contain slashes
		return Scheme + "..." + location[at:]
	}
	return location
}

// location is a parsed location.
type location struct {
	bucket, path string
	endpoint     *url.URL
	region       string // if empty, the client asks the store for the region of the bucket
}

// parseLocation parses the location. Its errors don't contain the location, because that may contain a secret.
func (c *Config) parseLocation() (*location, error) {
	u, err := url.Parse(c.Location)
	if err != nil || u.Scheme+"://" != Scheme || u.Host == "" || u.Fragment != "" {
		return nil, errors.New("must be s3://BUCKET/PREFIX")
	}
	if u.User != nil {
		return nil, errors.New("must not contain credentials, because other users can see it: use a credentials file, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, errors.New("the text after ? must be endpoint=URL, region=REGION or insecure=true, with & between them")
	}
	for name := range query {
		if !slices.Contains([]string{"endpoint", "region", "insecure"}, name) {
			return nil, fmt.Errorf("unknown parameter %.64q: must be endpoint, region or insecure", name)
		}
	}
	insecure := false
	if text := query.Get("insecure"); text != "" {
		if insecure, err = strconv.ParseBool(text); err != nil {
			return nil, fmt.Errorf("insecure is %.64q: must be true or false", text)
		}
	}
	p := &location{bucket: u.Host, path: strings.TrimPrefix(u.Path, "/")}
	chosen := cmp.Or(query.Get("endpoint"), c.Getenv("AWS_ENDPOINT_URL_S3"), c.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com")
	if p.endpoint, err = parseEndpoint(chosen, insecure); err != nil {
		return nil, err
	}
	p.region = cmp.Or(query.Get("region"), c.Getenv("AWS_REGION"), c.Getenv("AWS_DEFAULT_REGION"))
	return p, nil
}

func parseEndpoint(text string, insecure bool) (*url.URL, error) {
	u, err := url.Parse(text)
	isHTTP := err == nil && (u.Scheme == "https" || u.Scheme == "http")
	if !isHTTP || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" {
		return nil, errors.New("the endpoint must be https://HOST or https://HOST:PORT")
	}
	if u.Scheme == "http" && !insecure && !tlsfiles.OnLoopback(net.JoinHostPort(u.Hostname(), "80")) {
		return nil, errors.New("the endpoint must start with https://, because backups contain all payloads; to send them without encryption, use insecure=true")
	}
	return u, nil
}

// Open returns the store, without sending any request yet. Errors explain what is wrong with the location or a file,
// but don't contain the location.
func Open(c Config) (*Bucket, error) {
	p, err := c.parseLocation()
	if err != nil {
		return nil, err
	}
	transport, err := c.transport(p.endpoint.Scheme == "https")
	if err != nil {
		return nil, err
	}
	provider := credentials.NewChainCredentials([]credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}, &credentials.IAM{}})
	if c.CredentialsFile != "" {
		file := &reloadedCredentials{&credentials.FileAWSCredentials{Filename: c.CredentialsFile}}
		if found, err := file.RetrieveWithCredContext(nil); err != nil || found.AccessKeyID == "" || found.SecretAccessKey == "" {
			if _, err := textfile.Value(c.CredentialsFile); err != nil {
				return nil, fmt.Errorf("could not read credentials from %q: %w", c.CredentialsFile, err)
			}
			return nil, fmt.Errorf("could not read credentials from %q: the file must have the line [default], aws_access_key_id and aws_secret_access_key, and must be saved as UTF-8", c.CredentialsFile)
		}
		provider = credentials.New(file)
	}
	client, err := minio.New(p.endpoint.Host, &minio.Options{
		Creds: provider, Secure: p.endpoint.Scheme == "https", Region: p.region, Transport: regionlessTransport{transport},
		MaxRetries: 1, // Bucket.retry repeats requests
	})
	if err != nil {
		return nil, fmt.Errorf("connect to the bucket: %w", err)
	}
	return &Bucket{client: client, name: p.bucket, path: p.path, partSizes: defaultPartSizes(), onRetry: c.OnRetry, hasAnswered: new(atomic.Bool)}, nil
}

// transport returns an HTTP transport. It trusts the certificate authorities of the system, or those in the file that
// AWS_CA_BUNDLE names.
func (c *Config) transport(secure bool) (http.RoundTripper, error) {
	t, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, fmt.Errorf("connect to the bucket: %w", err)
	}
	if c.dial != nil {
		t.DialContext = c.dial
	}
	// An idle connection must end before its deadline, which could otherwise hit the request that just takes it.
	t.DialContext, t.IdleConnTimeout, t.ResponseHeaderTimeout = limitSilence(t.DialContext), maxSilence/2, 0
	file := c.Getenv("AWS_CA_BUNDLE")
	if file == "" || !secure {
		return t, nil
	}
	pool, err := tlsfiles.ReadPool("AWS_CA_BUNDLE", file)
	if e, ok := errors.AsType[*tlsfiles.FileError](err); ok {
		return nil, fmt.Errorf("AWS_CA_BUNDLE is %q: %s", file, e.Want)
	}
	t.TLSClientConfig.RootCAs = pool
	return t, nil
}

// regionlessTransport supports stores without regions, which don't answer requests for the region of a bucket.
type regionlessTransport struct{ http.RoundTripper }

// RoundTrip implements [http.RoundTripper].
func (t regionlessTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	res, err := t.RoundTripper.RoundTrip(r)
	isUnsupported := err == nil && (res.StatusCode == http.StatusNotImplemented || res.StatusCode == http.StatusMethodNotAllowed)
	if !isUnsupported || !r.URL.Query().Has("location") {
		return res, err //nolint:wrapcheck // returned unchanged
	}
	_ = res.Body.Close()
	res.StatusCode, res.Body = http.StatusOK, io.NopCloser(strings.NewReader("<LocationConstraint/>")) // the client then uses us-east-1
	return res, nil
}

// reloadedCredentials reads the credentials file for each request, so that credentials can be changed without a
// restart.
type reloadedCredentials struct {
	*credentials.FileAWSCredentials
}

// IsExpired implements [credentials.Provider].
func (reloadedCredentials) IsExpired() bool { return true }
