# The program in the test pods of `kubeboot verify`. It needs only perl-base, which every Debian image has.
#
#   probe.pl serve PORT...                  echoes UDP datagrams and the bodies of HTTP requests
#   probe.pl run PATIENCE TIMEOUT PROBE...  prints a line for each probe: its index, and "ok" or the problem
#   probe.pl write FILE                     writes a file, and reads it back
#
# A PROBE is KIND,ADDRESS,PORT[,ARGUMENT...]. It is repeated for PATIENCE seconds until it succeeds, and it
# waits TIMEOUT seconds for each response.
use strict;
use warnings;
use Socket;

my ($IPPROTO_IP, $IP_MTU_DISCOVER, $IP_PMTUDISC_DO, $IP_MTU) = (0, 10, 2, 14);
my ($IPPROTO_IPV6, $IPV6_MTU, $IPV6_V6ONLY) = (41, 24, 26);
my $LARGE = 65536;
my $DATAGRAMS = 20;    # All of them must return in one attempt, so that retries do not hide heavy packet loss.
my $timeout = 30;
my %first_mtu;

$| = 1;
$SIG{PIPE} = 'IGNORE';
$SIG{ALRM} = sub { die "no response\n" };

sub fail { die lcfirst("$!") . "\n" }

sub in_child {
    my ($work) = @_;
    return if fork() // fail();
    $work->();
    exit;
}

sub transmit {
    my ($socket, $data) = @_;
    alarm $timeout;
    substr($data, 0, syswrite($socket, $data) // fail(), '') while length $data;
}

sub receive {
    my ($socket) = @_;
    alarm $timeout;
    (sysread($socket, my $data, $LARGE) // fail()) or die "the connection was closed\n";
    return $data;
}

sub send_http {
    my ($socket, $head, $body) = @_;
    transmit($socket, "$head\r\nConnection: close\r\nContent-Length: " . length($body) . "\r\n\r\n$body");
}

# Returns the first line and the body of a message.
sub receive_http {
    my ($socket) = @_;
    my $data = '';
    while (length $data < 2 * $LARGE) {
        $data .= receive($socket);
        my ($first, $headers, $body) = $data =~ /\A(.*?)(?=\r\n)(.*?)\r\n\r\n(.*)/s or next;
        return ($first, $body) if length $body >= ($headers =~ /^content-length: (\d+)/mi ? $1 : 0);
    }
    die "the message is too long\n";
}

# The server

sub bound_socket {
    my ($type, $port) = @_;
    my $socket;
    if (socket($socket, AF_INET6, $type, 0)) {
        setsockopt($socket, $IPPROTO_IPV6, $IPV6_V6ONLY, 0);
        bind($socket, pack_sockaddr_in6($port, Socket::IN6ADDR_ANY)) or fail();
    } else {
        socket($socket, AF_INET, $type, 0) and bind($socket, pack_sockaddr_in($port, INADDR_ANY)) or fail();
    }
    return $socket;
}

sub echo_datagrams {
    my ($socket) = @_;
    while (1) {
        my $sender = recv($socket, my $data, $LARGE, 0) or next;
        send($socket, $data, 0, $sender);
    }
}

sub echo_requests {
    my ($listener) = @_;
    while (1) {
        accept(my $socket, $listener) or next;
        in_child(sub { eval { send_http($socket, 'HTTP/1.1 200 OK', (receive_http($socket))[1]) } });
    }
}

sub serve {
    $SIG{CHLD} = 'IGNORE';
    # The first process of a container ignores signals without a handler. haproxy's image is stopped with USR1.
    $SIG{TERM} = $SIG{USR1} = sub { exit };
    for my $port (@_) {
        my ($udp, $tcp) = map { bound_socket($_, $port) } SOCK_DGRAM, SOCK_STREAM;
        listen($tcp, SOMAXCONN) or fail();
        in_child(sub { echo_datagrams($udp) });
        in_child(sub { echo_requests($tcp) });
    }
    print "listening\n";
    sleep;
}

# The client

sub is_ipv6 { $_[0] =~ /:/ }
sub family { is_ipv6($_[0]) ? AF_INET6 : AF_INET }
sub packed { Socket::inet_pton(family($_[0]), $_[0]) // die "$_[0] is not an address\n" }
sub random_bytes { pack 'C*', map { rand 256 } 1 .. $_[0] }

sub dial {
    my ($type, $address, $port) = @_;
    my $pack = is_ipv6($address) ? \&pack_sockaddr_in6 : \&pack_sockaddr_in;
    socket(my $socket, family($address), $type, 0) or fail();
    alarm $timeout;
    connect($socket, $pack->($port, packed($address))) or fail();
    return $socket;
}

sub route_mtu {
    my ($address, $port) = @_;
    my ($level, $option) = is_ipv6($address) ? ($IPPROTO_IPV6, $IPV6_MTU) : ($IPPROTO_IP, $IP_MTU);
    return unpack 'i', getsockopt(dial(SOCK_DGRAM, $address, $port), $level, $option);
}

sub exchange_request {
    my ($size, $address, $port, $host) = @_;
    my ($socket, $sent) = (dial(SOCK_STREAM, $address, $port), random_bytes(64) x ($size / 64));
    send_http($socket, "POST / HTTP/1.1\r\nHost: " . ($host // 'pod'), $sent);
    my ($status, $body) = receive_http($socket);
    die "the response is $status\n" if $status !~ / 200 /;
    die "the response is not the test pod's\n" if $body ne $sent;
}

sub exchange_datagram {
    my ($socket, $size) = @_;
    transmit($socket, my $sent = random_bytes($size));
    die "the response is not the test pod's\n" if receive($socket) ne $sent;
}

sub exchange_datagrams {
    my $socket = dial(SOCK_DGRAM, @_);
    exchange_datagram($socket, 64);
    eval { exchange_datagram($socket, 64) for 2 .. $DATAGRAMS; 1 } or die "some packets are lost\n";
}

sub exchange_full_datagram {
    my ($address, $port, $unfragmented) = @_;
    my $socket = dial(SOCK_DGRAM, $address, $port);
    my $mtu = $first_mtu{$address} // route_mtu($address, $port);
    $mtu = 65535 if $mtu > 65535;
    setsockopt($socket, $IPPROTO_IP, $IP_MTU_DISCOVER, $IP_PMTUDISC_DO) if $unfragmented;
    return if eval { exchange_datagram($socket, $mtu - (is_ipv6($address) ? 48 : 28)); 1 };
    chomp(my $problem = $@);
    my $path = route_mtu($address, $port);
    die $path < $mtu ? "the pod's MTU is $mtu, but the path's is $path\n" : "$problem with $mtu bytes\n";
}

sub resolver_setting {
    my ($name) = @_;
    open(my $file, '<', '/etc/resolv.conf') or fail();
    my @words = map { /^$name\s+(.*)/ ? split ' ', $1 : () } <$file>;
    die "the pod's resolv.conf has no $name line\n" if !@words && $name ne 'options';
    return @words;
}

# Returns the names that the C library asks for, in its order.
sub candidates {
    my ($name) = @_;
    return $name if $name =~ /\.$/;
    my ($ndots) = reverse 1, map { /^ndots:(\d+)/ } resolver_setting('options');
    my @searched = map { "$name.$_" } resolver_setting('search');
    return ($name =~ tr/.//) >= $ndots ? ($name, @searched) : (@searched, $name);
}

# Returns the response code, the number of answers, and the records.
sub ask {
    my ($type, $address, $port, $name, $expected) = @_;
    my $question = pack('(C/a)*', split /\./, $name) . pack('xnn', is_ipv6($expected) ? 28 : 1, 1);
    my $query = pack('nnnx6', rand 65536, 0x0100, 1) . $question;
    my $socket = dial($type, $address || (resolver_setting('nameserver'))[0], $port);
    transmit($socket, $type == SOCK_STREAM ? pack('n/a', $query) : $query);
    my $response = receive($socket);
    if ($type == SOCK_STREAM) {
        $response .= receive($socket) while length $response < 2 + (unpack('n', $response) // 0);
        $response = substr $response, 2;
    }
    return (vec($response, 3, 8) & 15, vec($response, 3, 16), substr($response, length $query) // '');
}

# Without an address, this asks the pod's own name server. A name without a final dot is in the pod's namespace.
sub look_up {
    my ($type, $address, $port, $name, $expected) = @_;
    $name .= '.' . (resolver_setting('search'))[0] if $name !~ /\.$/;
    my ($code, undef, $records) = ask($type, $address, $port, $name, $expected);
    my $error = (qw(NOERROR FORMERR SERVFAIL NXDOMAIN NOTIMP REFUSED))[$code] // "error $code";
    die "the response for $name is $error\n" if $code;
    die "the response for $name lacks $expected\n" if index($records, packed($expected)) < 0;
}

# Looks up a Service's full name as an application does, which takes the first answer from the search list.
# At an offline site, a domain gets no response. That only delays an application, so it is passed over.
sub search {
    my ($address, $port, $service, $expected) = @_;
    my $name = "$service." . (resolver_setting('search'))[0];
    $timeout = 1 if $timeout > 1;
    for my $candidate (candidates($name)) {
        return if $candidate eq $name;
        my ($code, $count, $records) = eval { ask(SOCK_DGRAM, $address, $port, $candidate, $expected) };
        next if $code || !$count;
        return if index($records, packed($expected)) >= 0;
        my $domain = substr $candidate, 1 + length $name;
        die "the search domain $domain has a wildcard, whose address applications get for $name\n";
    }
}

# perl-base has no TLS, but an API server answers a plain request with an error of its own.
sub greet_api_server {
    my $socket = dial(SOCK_STREAM, @_);
    send_http($socket, 'GET /livez HTTP/1.0', '');
    die "the response is not an API server's\n" if receive($socket) !~ /HTTPS server/;
}

my %PROBES = (
    'tcp'      => sub { exchange_request(64, @_) },
    'udp'      => \&exchange_datagrams,
    'full-tcp' => sub { exchange_request($LARGE, @_) },
    'full-udp' => \&exchange_full_datagram,
    'dns-tcp'  => sub { look_up(SOCK_STREAM, @_) },
    'dns-udp'  => sub { look_up(SOCK_DGRAM, @_) },
    'search'   => \&search,
    'api'      => \&greet_api_server,
    'denied'   => sub { die "the connection was accepted\n" if eval { dial(SOCK_STREAM, @_) } },
);

sub repeat {
    my ($deadline, $kind, @arguments) = @_;
    until (eval { $PROBES{$kind}->(@arguments); alarm 0; 1 }) {
        alarm 0;
        return substr($@ =~ s/[^ -~]//gr, 0, 200) if time >= $deadline;
        select undef, undef, undef, 0.2;
    }
    return 'ok';
}

sub run {
    (my $patience, $timeout) = splice @_, 0, 2;
    my @probes = map { [split /,/] } @_;
    # The kernel lowers a route's MTU as soon as any probe has met a narrower path.
    $first_mtu{ $_->[1] } = eval { route_mtu(@$_[1, 2]) } for grep { $_->[0] eq 'full-udp' } @probes;
    alarm 0;
    for my $index (0 .. $#probes) {
        in_child(sub { print "$index " . repeat(time + $patience, @{ $probes[$index] }) . "\n" });
    }
    1 while wait > 0;
}

sub write_file {
    my ($path) = @_;
    my ($data, $file) = random_bytes(4096);
    open($file, '>', $path) and print {$file} $data and close $file or die "cannot write $path: $!\n";
    open($file, '<', $path) or die "cannot read $path: $!\n";
    die "$path does not contain what was written\n" if join('', <$file>) ne $data;
}

my %COMMANDS = (serve => \&serve, run => \&run, write => \&write_file);
my $command = shift;
$COMMANDS{$command}->(@ARGV);
