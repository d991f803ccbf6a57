# Passes the stored request of a PostgreSQL backend to its instance, and stores the reply. pipes.py has the protocol.
#
#   call.sh import call          writes the object to its output
#   call.sh export call          sends the stored header and its input
#   call.sh import|export clean  deletes the backend's files
#
# It fails unless the instance replies with success.
set -eu
files=/dev/shm/aws_s3.$PPID.$1
requests=/sixfold/local/run/aws_s3
pipes=$requests.$$

[ "$2" = call ] || exec rm -f "$files".*
read -r request <"$files.request"
rm -f "$files.request" "$files.reply" "$pipes".*
trap 'rm -f "$pipes".*' EXIT
trap 'exit 1' INT TERM
mkfifo "$pipes.reply" "$pipes.in" "$pipes.out"
# Opening one end of a named pipe would block, unless descriptor 9 held the other.
exec 3<>"$pipes.reply" 9<>"$pipes.in" 4>"$pipes.in" 9<>"$pipes.out" 5<"$pipes.out" 9<&-
echo $$ >"$requests"
read -r _ <&3
echo "$request" >&4

status=0
if [ "$1" = import ]; then
    cat <&5 || [ $? = 141 ] || status=1 # SIGPIPE: COPY has failed, or has found the end-of-data marker
else
    cat "$files.header" - >&4 || status=1
fi
exec 4>&- 5<&-
read -r reply <&3
printf %s "$reply" >"$files.reply"
[ $status = 0 ] && [ "${reply%% *}" = 00000 ]
