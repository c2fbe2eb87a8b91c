package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"go.etcd.io/etcd/pkg/v3/flags"
)

func init() {
	formats["commandlines"] = func() []answer { return each(commandLines, read) }
}

// read parses a command line, with arguments separated by bars, into flags of each type that etcd
// has. The result lists the flags that were set, sorted by name, and the argument that ended flag
// parsing.
func read(line string) (any, error) {
	set := flag.NewFlagSet("", flag.ContinueOnError)
	set.SetOutput(io.Discard)
	set.Usage = func() {}
	set.String("name", "", "")
	set.String("data-dir", "", "")
	set.Bool("pre-vote", true, "")
	set.Bool("force-new-cluster", false, "")
	set.Uint("heartbeat-interval", 100, "")
	set.Int64("quota-backend-bytes", 0, "")
	set.Duration("corrupt-check-time", 0, "")
	set.Var(flags.NewUniqueStringsValue(""), "host-whitelist", "")
	set.Var(flags.NewSelectiveStringValue("new", "existing"), "initial-cluster-state", "")
	set.Var(&flags.IgnoredFlag{Name: "force"}, "force", "")
	err := set.Parse(strings.Split(line, "|"))
	if errors.Is(err, flag.ErrHelp) {
		return "help", nil
	}
	given := []string{}
	set.Visit(func(one *flag.Flag) {
		value := one.Value.String()
		if duration, ok := one.Value.(flag.Getter); ok && one.Name == "corrupt-check-time" {
			value = fmt.Sprint(duration.Get().(time.Duration).Nanoseconds())
		}
		if one.Name != "force" {
			given = append(given, one.Name+"="+value)
		}
	})
	if set.NArg() > 0 {
		given = append(given, "left: "+set.Arg(0))
	}
	return given, err
}

var commandLines = []string{
	"-name=x", "--name=x", "-name|x", "--name|x", "---name=x", "----name", "name=x", "-name", "--name", "-name=", "--name|", "--name=a=b", "-name|-data-dir", "-name|--", "--name|--|--data-dir|x", "--name='x'", "--name= x", "--name =x", "-name|=x", "-|name", "-", "--", "--|x", "--|--name=x", "-=x", "--=x", "--=", "-=",
	"–name=x", "—name=x", "-Name=x", "--NAME=x", "--data_dir=x", "--data-dir", "--data-dir|/a b", "--data-dir=/a,b", "-data-dir=~/x",
	"--pre-vote", "--pre-vote=true", "--pre-vote=false", "--pre-vote=0", "--pre-vote=F", "--pre-vote|false", "--pre-vote|false|--name=x", "--pre-vote=", "--pre-vote=yes", "--pre-vote=False", "--pre-vote=FaLse", "-pre-vote|-name=x", "--pre-vote=\"false\"", "--no-pre-vote", "--pre-vote:false",
	"--force", "--force=x", "--force=", "--force|x", "--force-new-cluster", "--force-new-cluster=T",
	"--heartbeat-interval=200", "--heartbeat-interval|200", "--heartbeat-interval=0x64", "--heartbeat-interval=0100", "--heartbeat-interval=1_00", "--heartbeat-interval=-1", "--heartbeat-interval=100ms", "--heartbeat-interval", "--heartbeat-interval=", "--heartbeat-interval|-1",
	"--quota-backend-bytes=-1", "--quota-backend-bytes|-1", "--quota-backend-bytes=+5", "--quota-backend-bytes=8589934592", "--quota-backend-bytes=8G", "--quota-backend-bytes=8e9",
	"--corrupt-check-time=1h30m", "--corrupt-check-time=90", "--corrupt-check-time=0", "--corrupt-check-time|-5s", "--corrupt-check-time=.5m",
	"--initial-cluster-state=existing", "--initial-cluster-state=Existing", "--initial-cluster-state=", "--initial-cluster-state|new",
	"--name=a|--name=b", "--name=a|-name|b", "--pre-vote|--pre-vote=false", "--host-whitelist=a|--host-whitelist=b", "--host-whitelist=b,a,b", "--host-whitelist=", "--heartbeat-interval=1|--heartbeat-interval=x",
	"-h", "-help", "--help", "--h", "--help=x", "-help|x", "--name=x|-h", "--nope|-h", "-h|--nope", "x|-h", "--name|-h", "--nope", "--nope=1", "--nope|1", "-n", "-n=x", "x", "x|--name=y", "--name=x|y", "--name=x|y|--data-dir=z", "",
}
