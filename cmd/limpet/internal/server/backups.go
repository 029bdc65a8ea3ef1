package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/backup/bucket"
)

// backupStore returns the store for automatic backups: a directory or an S3 bucket.
func (s *Settings) backupStore(log hclog.Logger) (backup.Store, error) {
	if !strings.HasPrefix(s.BackupDir, bucket.Scheme) {
		return backup.LimitStalls(&backup.SharedDirectory{Directory: backup.Directory(s.BackupDir), DataDir: s.DataDir, Log: log}), nil
	}
	onRetry := func(err error) { log.Warn("a request to the bucket failed, retrying", "error", err) }
	b, err := bucket.Open(bucket.Config{Location: s.BackupDir, CredentialsFile: s.BackupSecrets, Getenv: os.Getenv, OnRetry: onRetry})
	if err != nil {
		return nil, s.invalidSetting("backup-dir", bucket.Redact(s.BackupDir), err.Error())
	}
	return b.AsFolder(), nil
}

func (s *Settings) checkBackups() error {
	if s.BackupSecrets != "" && !strings.HasPrefix(s.BackupDir, bucket.Scheme) {
		return s.invalidSetting("backup-credentials-file", s.BackupSecrets, "has no effect without a bucket; set backup-dir to s3://BUCKET/PREFIX, or remove this setting")
	}
	_, err := s.backupStore(hclog.NewNullLogger())
	return err
}

// runBackups writes automatic backups while this node is the leader. It returns when ctx is done, or at once if no
// backup directory is set.
func (p *program) runBackups(ctx context.Context) {
	// Releases up to 0.2.0 copied each backup there on its way to S3. A killed node has left the copy, with its secrets.
	_ = os.RemoveAll(filepath.Join(p.settings.DataDir, "outgoing-backup"))
	if p.settings.BackupDir == "" {
		return
	}
	log := p.log.Named("backup")
	store, err := p.settings.backupStore(log)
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
		Checked: p.recordBackupResult, Log: log,
	}).Run(ctx)
}

// recordBackupResult reports a failed backup in the metric, and in the node's status until a check succeeds.
func (p *program) recordBackupResult(err error) {
	if err == nil {
		p.backupError.Store(nil)
		return
	}
	p.backupError.Store(&err)
	p.metrics.BackupFailures.Inc()
}

// backupProblem returns why the latest automatic backup has failed, in one line, or "".
func (p *program) backupProblem() string {
	if err := p.backupError.Load(); err != nil {
		return strings.ReplaceAll((*err).Error(), "\n", "; ")
	}
	return ""
}
