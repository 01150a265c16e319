// An app that obeys the lines of its input.

import 'dart:async';
import 'dart:convert';
import 'dart:io';

import '../../../examples/phones/presence.dart';

void main() async {
  final lines = StreamIterator(stdin.transform(utf8.decoder).transform(const LineSplitter()));
  final [url, tokens, user, credentials] = [for (var n = 0; n < 4 && await lines.moveNext(); n++) lines.current];
  // Like many apps, it does not look at the status of the answer.
  Future<String> fetch(List<String> names) async {
    final request = await HttpClient().getUrl(Uri.parse(tokens).replace(queryParameters: {'user': names}));
    return utf8.decodeStream(await request.close());
  }

  final presence = Presence(
    url,
    user,
    fetchToken: () => fetch([]),
    onFriends: (all) => print(all.map((one) => '${one.status} ${one.certain}').join(';')),
    fetchPermit: credentials == 'permits' ? fetch : null,
    onError: stderr.writeln,
  )..activities = {'game': {}};
  print('started');
  while (await lines.moveNext()) {
    switch (lines.current.split('\t')) {
      case ['foreground', ...final friends]:
        presence.foreground(friends);
      case ['background']:
        presence.background();
      case ['close']:
        presence.close();
      case [final status]:
        await presence.setIntent(status);
        print('intent ${await presence.intent()}');
    }
  }
}
