package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/backup/bucket"
)

// backupStore returns the store for automatic backups: a directory or an S3 bucket.
func (s *settings) backupStore() (backup.Store, error) {
	if !strings.HasPrefix(s.BackupDir, bucket.Scheme) {
		return backup.Directory(s.BackupDir), nil
	}
	b, err := bucket.Open(bucket.Config{
		Location: s.BackupDir, CredentialsFile: s.BackupSecrets, StagingDir: filepath.Join(s.DataDir, "outgoing-backup"), Getenv: os.Getenv,
	})
	if err != nil {
		return nil, s.invalidSetting("backup-dir", bucket.Redact(s.BackupDir), err.Error())
	}
	return b.AsFolder(), nil
}

func (s *settings) checkBackups() error {
	if s.BackupSecrets != "" && !strings.HasPrefix(s.BackupDir, bucket.Scheme) {
		return s.invalidSetting("backup-credentials-file", s.BackupSecrets, "has no effect without a bucket; set backup-dir to s3://BUCKET/PREFIX, or remove this setting")
	}
	_, err := s.backupStore()
	return err
}

// runBackups writes automatic backups while this node is the leader. It returns when ctx is done, or at once if no
// backup directory is set.
func (p *program) runBackups(ctx context.Context) {
	if p.settings.BackupDir == "" {
		return
	}
	store, err := p.settings.backupStore()
	if err != nil { // for example, if a credentials file was deleted after the settings were checked
		p.reportFatal(err)
		return
	}
	(&backup.Schedule{
		To: store, Every: p.settings.BackupEvery, Keep: p.settings.BackupKeep,
		Leads: p.node.Leading, ClusterID: func() string { return p.node.View().ClusterID() }, Save: p.node.SaveSnapshot,
		Saved: func(at time.Time) {
			p.latestBackup.Store(at.Unix())
			p.metrics.LastBackupTime.Set(float64(at.Unix()))
		},
		Failed: p.metrics.BackupFailures.Inc, Log: p.log.Named("backup"),
	}).Run(ctx)
}

// openBucket opens the bucket at location, which is an argument of the command line. It also returns the name of the
// backup in location, or "" for the newest backup. The parameter staging is the directory for the temporary file of a
// new backup. It can be "" if the caller only reads.
func openBucket(location, staging string) (*bucket.Bucket, string, error) {
	b, err := bucket.Open(bucket.Config{Location: location, StagingDir: staging, Getenv: os.Getenv})
	if err != nil {
		return nil, "", &exitError{code: exitUsage, err: errors.New("FILE is \"" + bucket.Redact(location) + "\": " + err.Error())}
	}
	b, name := b.Split()
	return b, name, nil
}

// openBackup opens a backup. The parameter at is the path of a file, or a URL that begins with s3:// for a backup in a
// bucket.
func openBackup(ctx context.Context, at string) (*backup.File, error) {
	if !strings.HasPrefix(at, bucket.Scheme) {
		f, err := backup.Open(at)
		if err != nil {
			return nil, addSnapshotExitCode(err)
		}
		return f, nil
	}
	b, name, err := openBucket(at, "")
	if err != nil {
		return nil, err
	}
	f, err := b.Fetch(ctx, name)
	if err != nil {
		return nil, addSnapshotExitCode(err)
	}
	return f, nil
}
