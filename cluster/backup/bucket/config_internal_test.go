package bucket

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
)

// If no region is set, the client asks the store for it, because requests that are signed for another region are
// refused.
func TestRegionSettings(t *testing.T) {
	for _, x := range []struct{ location, variable, want string }{
		{"s3://b/p", "", ""},
		{"s3://b/p?region=eu-1", "eu-2", "eu-1"},
		{"s3://b/p", "eu-2", "eu-2"},
		{"s3://b/p?endpoint=https://store.example.org", "", ""},
		{"s3://b/p?endpoint=https://store.example.org&region=eu-1", "", "eu-1"},
	} {
		c := Config{Location: x.location, Getenv: func(name string) string {
			if name == "AWS_REGION" {
				return x.variable
			}
			return ""
		}}
		p, err := c.parseLocation()
		if err != nil || p.region != x.want {
			t.Errorf("%s with %q in the environment: got %+v, %v; want region %q", x.location, x.variable, p, err, x.want)
		}
	}
}

// The location takes precedence over environment variables. Variables that apply only to S3 take precedence over
// variables for all AWS services.
func TestLocationTakesPrecedenceOverTheEnvironment(t *testing.T) {
	all := map[string]string{"AWS_ENDPOINT_URL_S3": "https://three", "AWS_ENDPOINT_URL": "https://all", "AWS_REGION": "one", "AWS_DEFAULT_REGION": "default"}
	for _, x := range []struct {
		location               string
		without                []string
		path, endpoint, region string
	}{
		{"s3://b/a/b?endpoint=https://own&region=mine", nil, "a/b", "https://own", "mine"},
		{"s3://b/a/", nil, "a/", "https://three", "one"},
		{"s3://b/", []string{"AWS_ENDPOINT_URL_S3", "AWS_REGION"}, "", "https://all", "default"},
		{"s3://b", []string{"AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_REGION", "AWS_DEFAULT_REGION"}, "", "https://s3.amazonaws.com", ""},
	} {
		c := Config{Location: x.location, Getenv: func(name string) string {
			if slices.Contains(x.without, name) {
				return ""
			}
			return all[name]
		}}
		p, err := c.parseLocation()
		if err != nil || p.bucket != "b" || p.path != x.path || p.endpoint.String() != x.endpoint || p.region != x.region {
			t.Errorf("%s without %q: got %+v, %v; want %+v", x.location, x.without, p, err, x)
		}
	}
}

// The path of a restore can name a folder or an object.
func TestBelowAndSplit(t *testing.T) {
	for path, want := range map[string][3]string{"": {"", "", ""}, "a": {"a/", "", "a"}, "a/": {"a/", "a/", ""}, "a/b": {"a/b/", "a/", "b"}} {
		b := &Bucket{name: "bucket", path: path}
		folder, name := b.Split()
		if got := [3]string{b.AsFolder().path, folder.path, name}; got != want || b.String() != "s3://bucket/"+path {
			t.Errorf("%s: got %q from Below and Split, want %q", b, got, want)
		}
	}
}

func TestErrorsOfTheStoreContainAdvice(t *testing.T) {
	b := &Bucket{name: "bucket", path: "p/"}
	for code, want := range map[string]string{
		minio.NoSuchBucket:      "create the bucket",
		minio.NoSuchKey:         "no backup has this name",
		minio.AccessDenied:      "AWS_ACCESS_KEY_ID",
		"InvalidAccessKeyId":    "AWS_ACCESS_KEY_ID",
		"SignatureDoesNotMatch": "AWS_ACCESS_KEY_ID",
		"ExpiredToken":          "AWS_ACCESS_KEY_ID",
		"RequestTimeTooSkewed":  "correct the clock of this machine",
		"SlowDown":              "look in s3://bucket/p/: wait",
	} {
		err := b.explainError("look", minio.ErrorResponse{Code: code, Message: "wait"})
		if !strings.HasPrefix(err.Error(), "look") || !strings.Contains(err.Error(), want) || errors.Is(err, os.ErrNotExist) != (code == minio.NoSuchKey) {
			t.Errorf("%s: got error %v, want %q", code, err, want)
		}
	}
	if err := errors.New("no route"); b.explainError("look", err) != err || b.explainError("look", nil) != nil { //nolint:errorlint // must be returned unchanged
		t.Error("other errors were changed")
	}
}
