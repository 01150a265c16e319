// An app that obeys the lines of its input.

import 'dart:async';
import 'dart:convert';
import 'dart:io';

import '../../../examples/phones/presence.dart';

void main() async {
  final lines = StreamIterator(stdin.transform(utf8.decoder).transform(const LineSplitter()));
  final [url, tokens, user, friend] = [for (var n = 0; n < 4 && await lines.moveNext(); n++) lines.current];
  final presence = Presence(
    url,
    user,
    fetchToken: () async => utf8.decodeStream(await (await HttpClient().getUrl(Uri.parse(tokens))).close()),
    onFriends: (all) => all.forEach((one) => print('${one.status} ${one.certain}')),
    onError: stderr.writeln,
  )..activities = {'game': {}};
  print('started');
  while (await lines.moveNext()) {
    switch (lines.current) {
      case 'foreground':
        presence.foreground([friend]);
      case 'background':
        presence.background();
      case 'close':
        presence.close();
      case final status:
        await presence.setIntent(status);
        print('intent ${await presence.intent()}');
    }
  }
}
