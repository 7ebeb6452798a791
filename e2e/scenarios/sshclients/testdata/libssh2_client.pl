# Like paramiko_client.py, for libssh2.
use strict;
use Net::SSH2;

my ($host, $user, $login, $command) = @ARGV;
my $client = Net::SSH2->new;
$client->connect($host) or $client->die_with_error;
my @secret = $login =~ m{^/} ? (privatekey => $login, publickey => "$login.pub") : (password => $login);
$client->auth(username => $user, @secret) or $client->die_with_error;
my $channel = $client->channel or $client->die_with_error;
$channel->exec($command) or $client->die_with_error;
print while <$channel>;
$channel->close;
exit $channel->exit_status;
