"""Code page detection on names of sensors, places and units in many languages."""

import random
from collections import Counter

import pytest

from edgewater.file_formats import Plan, plan_file, read_batches

WEST = "cp1252 iso8859_15 cp850 mac_roman"
CENTRAL = "cp1250 iso8859_2 cp852"
WORDS = {
    "German": (
        WEST + " cp437",
        (
            "Wärme Küche Außentemperatur Rücklauf Füllstand Büro Gebäude Köln Zähler Höhe Tür Straße Überdruck Größe "
            "Wäscherei Gewächshaus Fußboden Grünfläche Düse Öltank"
        ),
    ),
    "French": (
        WEST,
        (
            "Température Humidité Débit Pièce Extérieur Fenêtre Énergie Réservoir Entrée Chaudière Façade Fréquence "
            "Rosée Besançon Éclairage Réseau Thermomètre Hôpital Préchauffage Forêt"
        ),
    ),
    "Spanish": (
        WEST,
        (
            "Presión Año Cámara Válvula Depósito Iluminación Baño Día Málaga León Tubería Señal Batería Máximo Número "
            "Estación Niño Montaña Jardín Caudalímetro"
        ),
    ),
    "Portuguese": (
        WEST,
        "Pressão Válvula Precipitação Vazão Tensão Estação Iluminação Câmara Médio Mês Nível Direção Manhã",
    ),
    "Italian": (
        WEST,
        "Umidità Velocità Intensità Densità Città Qualità Conducibilità Caffè",
    ),
    "Danish": (
        WEST,
        "Køkken Udeføler Måler Århus København Fremløb Værelse Dør Øst Vægt Kælder Tørretumbler Målested Gård",
    ),
    "Norwegian": (
        WEST,
        "Kjøkken Måling Tromsø Bodø Trykkføler Fjøs Sjø Snødybde Nedbør Værstasjon Kjølerom Ålesund Båt",
    ),
    "Swedish": (
        WEST + " cp437",
        "Kök Källare Göteborg Malmö Västerås Örebro Flöde Trädgård Mätare Växthus Nivå Värmepump Förråd",
    ),
    "Finnish": (
        WEST,
        "Lämpötila Keittiö Jyväskylä Sähkö Lämmitys Käytävä Päivä Näyttö Järvi Kellotapuli-itä",
    ),
    "Icelandic": (
        "cp1252",
        "Þrýstingur Reykjavík Eldhús Kópavogur Þvottahús Ísafjörður Hæð Vatnshæð Úrkoma",
    ),
    "Albanian": (
        "cp1252 cp1250",
        "Lagështia Dhomë Shpejtësia Kuzhinë Tiranë Durrës Lartësia",
    ),
    "Polish": (
        CENTRAL,
        (
            "Wilgotność Ciśnienie Prędkość Łazienka Łódź Kraków Przepływ Pokój Gdańsk Zużycie Światło Wrocław Średnia "
            "Napięcie Strumień Wysokość Gęstość Głębokość"
        ),
    ),
    "Czech": (
        CENTRAL,
        "Průtok Kuchyně Ložnice Plzeň Děčín Ústí Napětí Spotřeba Osvětlení Čidlo Příkon Výkon Půda Skleník Výška",
    ),
    "Slovak": (
        CENTRAL,
        "Vlhkosť Kuchyňa Spálňa Košice Žilina Rýchlosť Napätie Čerpadlo Kúpeľňa Dážď Snímač Hĺbka Pôda",
    ),
    "Slovene": (
        CENTRAL,
        "Vlažnost Črnomelj Žalec Števec Višina Moč Škofja Soba-gostišče Kopališče",
    ),
    "Croatian": (
        CENTRAL,
        "Vlažnost Šibenik Čakovec Požega Spavaća Grijač Mjerač Sušara Poreč Kuća Niš Grijanje-kuće",
    ),
    "Hungarian": (
        CENTRAL,
        "Hőmérséklet Nyomásmérő Győr Szélerősség Fűtés Külső Erő Átfolyás Időpont Üvegház Mélység Sűrűség",
    ),
    "Romanian": (
        "cp1250",
        "Bucătărie Iaşi Braşov Timişoara Temperatură Viteză Încălzire Cameră Umezeală Înălţime Adâncime",
    ),
    "Estonian": (
        "cp1257",
        "Õhuniiskus Köök Pärnu Võru Rõhk Kõrgus Jõgeva Põlva Päev Sügavus Põrand Šaht",
    ),
    "Lithuanian": (
        "cp1257 iso8859_13",
        (
            "Drėgmė Slėgis Šiauliai Klaipėda Virtuvė Šildymas Panevėžys Įtampa Aukštis Šviesa Rūsys Šaldytuvas Dūmai "
            "Sandėlis Daržovės"
        ),
    ),
    "Latvian": (
        "cp1257 iso8859_13",
        (
            "Temperatūra Rīga Liepāja Jūrmala Ūdens Rēzekne Plūsma Līmenis Cēsis Guļamistaba Saldētava Dārzs Ātrums "
            "Siltumnīca Pārtika"
        ),
    ),
    "Turkish": (
        "cp1254",
        (
            "S\u0131cakl\u0131k Bas\u0131nç Iş\u0131k İstanbul İzmir "
            "Eskişehir Yağ\u0131ş Güç Ak\u0131ş Muğla Giriş Ağ\u0131rl\u0131k Kap\u0131 Yağmur Ölçüm"
        ),
    ),
    "Russian": (
        "cp1251 koi8_r cp866",
        "Влажность Температура Давление Кухня Москва Расход Датчик Уровень Дата Время Теплица",
    ),
    "Ukrainian": (
        "cp1251",
        "Вологість Температура Тиск Кухня Київ Львів Напруга Рівень Дощ Повітря Теплиця Глибина",
    ),
    "Greek": (
        "cp1253 iso8859_7",
        "Υγρασία Θερμοκρασία Πίεση Κουζίνα Αθήνα Τάση Στάθμη Αντλία Άνεμος Ώρα Ισχύς Βάθος",
    ),
    "Hebrew": (
        "cp1255",
        "טמפרטורה לחות לחץ מטבח ירושלים מהירות חדר תאריך שעה גשם משאבה",
    ),
    "Arabic": (
        "cp1256",
        "درجة الحرارة الرطوبة الضغط المطبخ القاهرة السرعة الوقت التاريخ",
    ),
    "Thai": (
        "cp874",
        "อุณหภูมิ ความชื้น ความดัน ห้องครัว กรุงเทพ ความเร็ว",
    ),
    "Chinese": (
        "gb18030",
        "温度 湿度 压力 厨房 北京 流量 风速 电压 时间 室外温度 传感器 降雨量 二氧化碳",
    ),
    "traditional Chinese": (
        "big5",
        "溫度 濕度 壓力 廚房 台北 流量 風速 電壓 時間 室外溫度 感測器 降雨量",
    ),
    "Japanese": (
        "shift_jis euc_jp",
        "温度 湿度 気圧 台所 東京 流量 風速 電圧 時刻 外気温 センサー ポンプ 降水量",
    ),
    "Korean": (
        "euc_kr",
        "온도 습도 압력 주방 서울 유량 풍속 전압 시간 실외온도 센서 강수량",
    ),
}
CASES = (str, str, str, str, str.lower, str.lower, str.upper, str.upper)
WITHOUT_QUESTION = ("German", "French", "Spanish", "Danish", "Norwegian", "Swedish", "Finnish")


def outcome(path, names, page):
    """Return "right", "asked" (with the right answer on offer), or a description of how these names were misread."""
    path.write_bytes(("time;" + ";".join(names) + "\n2024-03-13 08:00" + ";21" * len(names) + "\n").encode(page))
    plan = plan_file(path)
    if isinstance(plan, Plan):
        found = [name for batch in read_batches(plan, path) for part in batch.numbers for name in part.names]
        return "right" if sorted(found) == sorted(names) else f"{' '.join(names)} in {page}: {' '.join(found)}"
    answers = [answer.value for answer in plan.answers if answer.field == "encoding"]
    fits = any(" ".join(names).encode(page).decode(each, "replace") == " ".join(names) for each in answers)
    return "asked" if fits else f"{' '.join(names)} in {page}: asked whether {answers}"


@pytest.mark.parametrize("language", WORDS)
def test_code_page_is_detected_correctly_or_the_user_is_asked(tmp_path, language):
    """The most common languages in cp1252 must never lead to a question."""
    draw = random.Random(language)
    pages, words = WORDS[language]
    for page in pages.split():
        for count in (1, 3):
            drawn = [[case(word).replace("\u0307", "") for word in draw.sample(words.split(), count)] for case in CASES]
            found = Counter(outcome(tmp_path / "file.csv", names, page) for names in drawn)
            print(f"{language}, {page}, names: {count}, {dict(found)}")
            assert found.keys() <= {"right", "asked"}
            assert page != "cp1252" or language not in WITHOUT_QUESTION or "asked" not in found
