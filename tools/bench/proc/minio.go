package proc

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// MinIO is an S3 server on loopback, with one empty bucket.
type MinIO struct {
	URL             string // of the bucket, as --rusd-backup-to takes it
	CredentialsFile string
	Dir             string // is removed with it

	cmd *exec.Cmd
}

// StartMinIO starts the server in a new directory below parent, and waits until it accepts writes.
func StartMinIO(ctx context.Context, bin, parent string) (*MinIO, error) {
	const user, password = "benchkey", "benchsecret"
	ports, err := freePorts(1)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent, "minio-")
	if err != nil {
		return nil, err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}
	address, data := fmt.Sprintf("127.0.0.1:%d", ports[0]), filepath.Join(dir, "data")
	m := &MinIO{URL: "s3://backups/bench?endpoint=http://" + address, CredentialsFile: filepath.Join(dir, "credentials"), Dir: dir}
	if err := os.MkdirAll(filepath.Join(data, "backups"), 0o700); err != nil {
		return nil, err
	}
	if err := os.WriteFile(m.CredentialsFile, []byte("AWS_ACCESS_KEY_ID="+user+"\nAWS_SECRET_ACCESS_KEY="+password+"\n"), 0o600); err != nil {
		return nil, err
	}
	m.cmd = exec.Command(bin, "server", "--quiet", "--address", address, data)
	m.cmd.Env = []string{
		"HOME=" + dir, "MINIO_ROOT_USER=" + user, "MINIO_ROOT_PASSWORD=" + password,
		"MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off",
	}
	if err := StartBound(m.cmd); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	client := http.Client{Timeout: time.Second}
	for ctx.Err() == nil {
		if response, err := client.Get("http://" + address + "/minio/health/cluster"); err == nil {
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				return m, nil
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	m.Remove()
	return nil, fmt.Errorf("proc: %s isn't ready: %w", bin, ctx.Err())
}

// Remove kills the server, and removes its directory.
func (m *MinIO) Remove() {
	_ = m.cmd.Process.Kill()
	_ = m.cmd.Wait()
	_ = os.RemoveAll(m.Dir)
}
