// Presence for a Flutter app. Copy this file; docs/clients/phones.md explains it.

import 'dart:async';
import 'dart:convert';
import 'dart:io';
import 'dart:math';

typedef Json = Map<String, dynamic>;

/// Draw a status that is not [certain] as doubtful. [details] has its text, devices and more.
class Friend {
  Friend(this.details, {required this.certain});

  final Json details;
  final bool certain;
  String get user => details['user'];
  String get status => details['status'];
}

class Refused extends HttpException {
  Refused(this.status, this.retryMs, String body) : super('$status $body');

  final int status, retryMs;

  /// Whether a name in the request is forbidden or invalid.
  bool get isAboutName => (status == 403 && message.contains('"target"')) || (status == 400 && message.contains('ids['));
}

enum _State { foreground, background, closed }

/// Make one for each login.
class Presence {
  Presence(this.url, this.user, {required this.fetchToken, required this.onFriends, this.fetchPermit, required this.onError});

  final String url, user;
  final Future<String> Function() fetchToken;
  final void Function(List<Friend>) onFriends;
  final void Function(Object) onError;

  /// Returns a permit for those of these users that she may watch. Leave it out if her token opens them.
  final Future<String> Function(List<String>)? fetchPermit;

  /// {name: data}. The next heartbeat carries them.
  Json activities = {};

  static final _random = Random.secure();
  final _session = List.generate(4, (_) => _random.nextInt(1 << 32)).join('-');
  final _http = HttpClient()..connectionTimeout = const Duration(seconds: 5);
  var _state = _State.background;
  var _onlineUntil = DateTime(0);
  var _beats = Future<void>.value();
  Future<void>? _queuedBeat;
  Timer? _nextBeat;
  String? _token;
  Future<String>? _fetching;
  var _watch = 0; // A loop ends when this changes.
  final _permits = <String, String>{}; // By the path of a group's poll.
  var _shown = <String, List<Friend>>{}; // Likewise.

  /// Call this when the app shows, and again when the friends or the activities change.
  void foreground(List<String> friends) => _enter(_State.foreground, friends);

  /// Completes after the first attempt at the last heartbeat. Keep the app awake until then.
  Future<void> background() => _enter(_State.background, []);

  /// Ends the session, as at a logout.
  Future<void> close() => _enter(_State.closed, []);

  Future<String> intent() async => (await _request('GET', _intentPath))['status'];

  Future<void> setIntent(String status) => _request('PUT', _intentPath, body: () => {'status': status});

  String get _intentPath => '/v1/users/${Uri.encodeComponent(user)}/intent';

  Future<void> _enter(_State next, List<String> friends) async {
    if (_state == _State.closed) return;
    _state = next;
    final own = ++_watch;
    if (next == _State.foreground) {
      final known = {for (final one in _allShown) one.user: one};
      final groups = _groupsOf(friends);
      _shown = {for (final group in groups) _pathOf(group): [...group.map((name) => known[name]).nonNulls]};
      _permits.removeWhere((path, _) => !_shown.containsKey(path));
      for (final group in groups) {
        unawaited(_keepWatching(own, group));
      }
      if (friends.isEmpty) onFriends([]);
    } else {
      _shown.updateAll((_, group) => _doubted(group));
      onFriends(_allShown);
    }
    await _queueBeat();
  }

  /// Each group has its own poll and permit, since proxies refuse a URL or header of over 8 kB.
  Iterable<List<String>> _groupsOf(List<String> friends) {
    final groups = <int, List<String>>{};
    var size = 0;
    for (final name in friends.toSet()) {
      size += Uri.encodeComponent(name).length + 3;
      (groups[size ~/ 4000] ??= []).add(name);
    }
    return groups.values;
  }

  /// Heartbeats go one at a time, so that an earlier one cannot overtake the last.
  Future<void> _queueBeat() => _queuedBeat ??= _beats = _beats.then((_) => _beat());

  Future<void> _beat() async {
    _queuedBeat = null;
    _nextBeat?.cancel();
    if (_state == _State.closed) {
      // If this fails, the lease ends the session.
      await _request('DELETE', '/v1/heartbeat?session=$_session').catchError((_) => Json());
      return _http.close(force: true);
    }
    // Once the lease is over, a late `away` would begin a new session.
    if (_state == _State.background && DateTime.now().isAfter(_onlineUntil)) return;
    try {
      var isOnline = false;
      final answer = await _request('POST', '/v1/heartbeat', body: () {
        isOnline = _state == _State.foreground;
        if (isOnline) _onlineUntil = DateTime.now().add(const Duration(seconds: 75));
        final (status, lease) = isOnline ? ('online', '75s') : ('away', '15s');
        return {'session': _session, 'device': 'mobile', 'activities': activities, 'status': status, 'lease': lease};
      });
      if (isOnline) {
        _nextBeat = Timer(Duration(milliseconds: answer['beat_ms']), _queueBeat);
      } else {
        _onlineUntil = DateTime(0);
      }
    } catch (error) {
      if (error is Refused && error.status == 409) unawaited(close()); // The backend has kicked it.
      _nextBeat = Timer(_pauseAfter(error), _queueBeat);
    }
  }

  Future<void> _keepWatching(int own, List<String> group) async {
    final key = _pathOf(group);
    var (allowed, wait, wasRefused) = (group, '', false);
    while (_watch == own) {
      try {
        if (fetchPermit == null) {
          if (wasRefused) await _newToken();
        } else if (wasRefused || !_permits.containsKey(key)) {
          _permits[key] = _checked(await fetchPermit!([...group]), 'fetchPermit');
        }
        if (wasRefused) allowed = await _allowedOf(own, group, _permits[key]);
        final refused = [
          for (final name in group.toSet()..removeAll(allowed)) Friend({'user': name, 'status': 'unknown'}, certain: false)
        ];
        if (allowed.isEmpty) return _show(own, key, refused);
        final answer = await _request('GET', _pathOf(allowed) + wait, permit: _permits[key]);
        wait = '&wait=25s&cursor=${Uri.encodeComponent(answer['cursor'])}';
        wasRefused = false;
        _show(own, key, [for (final one in answer['users']) Friend(one, certain: one['certain']), ...refused]);
      } catch (error) {
        wait = '';
        if (!wasRefused && error is Refused && ({401, 403}.contains(error.status) || error.isAboutName)) {
          wasRefused = true; // The token or permit may only have expired, or lack a new friend.
        } else {
          _show(own, key, null);
          if (_watch == own) await Future.delayed(_pauseAfter(error));
        }
      }
      // Busy friends must not use up the battery. And a revocation covers all of its second.
      await Future.delayed(const Duration(seconds: 1));
    }
  }

  /// One refused name fails a whole request, so halve the list until that name is alone.
  Future<List<String>> _allowedOf(int own, List<String> names, String? permit) async {
    try {
      if (_watch == own) await _request('GET', _pathOf(names), permit: permit);
      return names;
    } on Refused catch (error) {
      if (!error.isAboutName) rethrow;
      if (names.length == 1) {
        onError(error);
        return [];
      }
      final half = names.length ~/ 2;
      return [for (final part in [names.sublist(0, half), names.sublist(half)]) ...await _allowedOf(own, part, permit)];
    }
  }

  /// Without news, the last statuses stay, and become uncertain.
  void _show(int own, String key, List<Friend>? news) {
    if (_watch != own) return;
    _shown[key] = news ?? _doubted(_shown[key]!);
    onFriends(_allShown);
  }

  List<Friend> get _allShown => [for (final group in _shown.values) ...group];

  List<Friend> _doubted(List<Friend> friends) => [for (final one in friends) Friend(one.details, certain: false)];

  String _pathOf(List<String> names) => '/v1/users?ids=${names.map(Uri.encodeComponent).join(',')}';

  Duration _pauseAfter(Object error) {
    onError(error);
    return Duration(milliseconds: (error is Refused ? error.retryMs : 0) + 1000 + _random.nextInt(4000));
  }

  /// If the fetch fails, the old token stays, since it may still serve the heartbeats.
  Future<String> _newToken() => _fetching ??=
      Future(fetchToken).then((text) => _token = _checked(text, 'fetchToken')).whenComplete(() => _fetching = null);

  /// A proxy's error page is a failed fetch. It cannot be sent, so no 401 would ever replace it.
  String _checked(String fetched, String source) {
    final text = fetched.trim();
    if (!RegExp(r'^([\w=-]+\.[\w=-]+\.[\w=-]+|dev:[ -~]+)$').hasMatch(text)) {
      throw FormatException('$source returned no JWT; return only that, and throw if your backend fails');
    }
    if (text.length > 16000) throw FormatException('$source returned too much for a header; let it name fewer users');
    return text;
  }

  /// The body is made once the token is there, since the app may have left the screen meanwhile.
  Future<Json> _request(String method, String path, {String? permit, bool mayRetry = true, Json Function()? body}) async {
    final bearer = _token ?? await _newToken();
    final content = body == null ? null : jsonEncode(body()); // An error after `openUrl` would leak its socket.
    final patience = Duration(seconds: path.contains('&wait=') ? 30 : 5);
    final request = await _http.openUrl(method, Uri.parse(url.replaceFirst(RegExp(r'/+$'), '') + path));
    request.headers.set('Authorization', 'Bearer $bearer');
    if (permit != null) request.headers.set('Presence-Permit', permit);
    if (content != null) {
      request.headers.contentType = ContentType.json;
      request.write(content);
    }
    final limit = Timer(patience, request.abort);
    final response = await request.close().whenComplete(limit.cancel);
    final (status, text) = (response.statusCode, await utf8.decodeStream(response.timeout(patience)));
    if (status == 200) return jsonDecode(text);
    if (status == 401 || (status == 403 && !path.contains('?ids='))) { // A poll sees to its own 403.
      if (_token == bearer) _token = null;
      if (mayRetry) return _request(method, path, permit: permit, mayRetry: false, body: body);
    }
    final seconds = int.tryParse(response.headers.value('Retry-After') ?? '') ?? (status >= 400 && status <= 403 ? 10 : 0);
    throw Refused(status, 1000 * seconds, text);
  }
}
