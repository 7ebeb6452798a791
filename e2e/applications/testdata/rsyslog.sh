# rsyslog stores the messages that it gets by TCP.
printf '%s\n' 'module(load="imtcp")' 'input(type="imtcp" port="514")' "user.* $PWD/messages" >rsyslog.conf
exec rsyslogd -n -f "$PWD/rsyslog.conf" -i NONE
